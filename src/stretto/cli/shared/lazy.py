"""A group of commands, each in a module of its own, which is imported when the command is used."""

from collections.abc import Mapping
from importlib import import_module
from typing import Any

import click


class LazyGroup(click.Group):
    """A group whose commands are modules of a package: each has a click command as its attribute `command`.

    - `package`: the package's name;
    - `summaries`: a line for each command, by its name. Help shows these, so that it imports no command;
    - `laboratory`: the same for the commands of `stretto.lab.cli`, which help shows apart;
    - `hidden`: commands that help does not show.
    """

    def __init__(
        self,
        *arguments: Any,
        package: str,
        summaries: Mapping[str, str],
        laboratory: Mapping[str, str] = frozendict(),
        hidden: frozenset[str] = frozenset(),
        **settings: Any,
    ) -> None:
        super().__init__(*arguments, **settings)
        self._sections = {"Commands": summaries, "Laboratory": laboratory}
        self._packages = dict.fromkeys((*summaries, *hidden), package) | dict.fromkeys(laboratory, "stretto.lab.cli")

    def list_commands(self, ctx: click.Context) -> list[str]:
        """The command names, in the order of the help."""
        return [name for summaries in self._sections.values() for name in summaries]

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        """The command of the module of this name."""
        if cmd_name not in self._packages:
            return None
        command: click.Command = import_module(f"{self._packages[cmd_name]}.{cmd_name}").command
        return command

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """The tables of commands."""
        for title, summaries in self._sections.items():
            if summaries:
                with formatter.section(title):
                    formatter.write_dl(list(summaries.items()))
