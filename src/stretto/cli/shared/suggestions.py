"""Suggestions for mistyped commands."""

from difflib import get_close_matches

import click

_OTHER_WORDS = {"start": "up", "run": "up", "stop": "down", "create": "init", "list": "status", "set": "put", "del": "delete"}
"""Maps command names that are common elsewhere to ours."""


def suggestion(ctx: click.Context, name: str) -> str | None:
    """The command line that was probably meant in place of `name` in the group of `ctx`; None if there is none like it."""
    group = ctx.command
    assert isinstance(group, click.Group)
    names, meant = group.list_commands(ctx), {name, _OTHER_WORDS.get(name)}
    groups = {} if ctx.parent is not None else {own: group.get_command(ctx, own) for own in names}
    ways: list[tuple[str, ...]] = [(own,) for own in names]
    ways += [(own, below) for own, command in groups.items() if isinstance(command, click.Group) for below in command.list_commands(ctx)]
    way = next((way for way in ways if way[-1] in meant), None) or get_close_matches(name, names, n=1)
    return " ".join([ctx.command_path, *way]) if way else None
