"""How long work talks to the operator."""

from collections.abc import Callable
from contextlib import AbstractContextManager
from typing import NamedTuple

Progress = Callable[[str, float | None], None]
"""Called with what is being done, and with the share that is done (0 to 1), or None if that is unknown."""


class Reporter(NamedTuple):
    """Where a command shows what is not its result."""

    note: Callable[[str], None]
    """Shows a line."""
    progress: Callable[[str], AbstractContextManager[Progress]]
    """Shows a progress line, which begins with this text."""

    def warn(self, text: str) -> None:
        self.note(f"warning: {text}")
