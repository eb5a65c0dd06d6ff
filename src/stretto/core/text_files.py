"""Text from users: reading their files, whichever editor saved them, and showing their text safely on a terminal."""

from __future__ import annotations

import codecs
import re
from collections.abc import Iterator
from contextlib import contextmanager
from io import TextIOWrapper
from pathlib import Path

from stretto.core.errors import ConfigurationError

_MARKS = (
    (codecs.BOM_UTF8, "utf-8-sig"),
    (codecs.BOM_UTF32_LE, "utf-32"),  # before UTF-16, whose mark it begins with
    (codecs.BOM_UTF32_BE, "utf-32"),
    (codecs.BOM_UTF16_LE, "utf-16"),
    (codecs.BOM_UTF16_BE, "utf-16"),
)
"""The encodings of a file by the byte-order mark with which it begins. Without one, it is UTF-8."""
_CONTROLS = re.compile(r"[\x00-\x08\x0b-\x1f\x7f-\x9f\ud800-\udfff]")
"""Control characters except tab and newline; and lone surrogates, which a stream may write as raw bytes."""


def escape_controls(text: str) -> str:
    r"""Replace the characters that a terminal would interpret by escapes, such as \x1b.

    Valid JSON stays valid: the characters that it may contain unescaped become \uNNNN.
    """
    return _CONTROLS.sub(lambda match: _escape(ord(match[0])), text)


def _escape(code: int) -> str:
    return f"\\x{code:02x}" if code < 0x20 else f"\\u{code:04x}"


def has_mark(file: str | Path) -> bool:
    """Whether a file begins with a byte-order mark, which libraries that read it themselves may not understand."""
    with open(file, "rb") as raw:
        return raw.read(4).startswith(tuple(mark for mark, _ in _MARKS))


@contextmanager
def opened_text(file: str | Path, *, errors: str = "strict") -> Iterator[TextIOWrapper]:
    """The text of a file, to be read line by line. A byte-order mark is no part of it, and each line ends with "\\n".

    `errors`: the handling of undecodable bytes, as in `open`. Raises ConfigurationError that names the file if it cannot be read,
    or if it is not text, which may be noticed in the middle.
    """
    try:
        with open(file, "rb") as raw:
            start = raw.peek(4)[:4]
            encoding = next((name for mark, name in _MARKS if start.startswith(mark)), "utf-8")
            if encoding == "utf-8" and b"\0" in start:
                raise ConfigurationError("is binary, or UTF-16 without a byte-order mark; save it as UTF-8", file=file)
            yield TextIOWrapper(raw, encoding, errors)
    except OSError as error:
        raise ConfigurationError(f"cannot be read: {error.strerror}", file=file) from None
    except UnicodeDecodeError as error:
        name = "-".join(error.encoding.upper().split("-")[:2])  # without its byte order
        raise ConfigurationError(f"is not {name} text; save it as UTF-8", file=file) from None


def read_text(file: str | Path) -> str:
    """The whole text of a file. Raises ConfigurationError as `opened_text` does."""
    with opened_text(file) as text:
        return text.read()
