"""The console on which all commands draw tables and progress. Plain lines go through `output.echo`, which saves importing rich."""

from collections.abc import Iterable
from typing import Any

from rich.console import Console as RichConsole  # noqa: TID251
from rich.console import ConsoleOptions, RenderableType
from rich.segment import Segment
from rich.text import Text

from stretto.core.text_files import escape_controls

_PIPE_WIDTH = 180


class Console(RichConsole):
    """Prints strings literally, without markup or emoji codes; use `rich.text.Text` for styles.

    On a terminal, control characters are shown as escapes.
    """

    def __init__(self, *, stderr: bool = False) -> None:
        super().__init__(stderr=stderr, soft_wrap=True, markup=False, emoji=False, highlight=False)
        if not self.is_terminal:
            self.width = _PIPE_WIDTH

    def render_str(self, text: str, **options: Any) -> Text:
        """Escape a string before it is measured, so that table columns fit it."""
        return super().render_str(escape_controls(text) if self.file.isatty() else text, **options)

    def render(self, renderable: RenderableType, options: ConsoleOptions | None = None) -> Iterable[Segment]:
        """Escape styled text. Rich calls this for the contents of tables, trees and progress bars too."""
        if isinstance(renderable, Text) and self.file.isatty():
            escaped = renderable.blank_copy()
            for segment in renderable.render(self):
                escaped.append(escape_controls(segment.text), segment.style)
            renderable = escaped
        return super().render(renderable, options)
