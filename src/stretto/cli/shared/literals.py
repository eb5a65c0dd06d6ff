"""How commands read an argument whose type the service declares, and how they write one for the user to paste."""

import json
import warnings
from ast import literal_eval
from collections.abc import Iterator
from contextlib import suppress
from shlex import quote
from typing import Any

import msgspec

from stretto.core.data_reads import KeyArgument


def meanings(text: str) -> Iterator[Any]:
    """The interpretations of the text: a JSON or Python literal, the text itself, and its bytes."""
    for read in (json.loads, literal_eval):  # Python reads some escapes of JSON otherwise
        try:
            with warnings.catch_warnings(action="ignore"):  # Python warns of the syntax of texts such as 1in
                meaning = read(text)
        except ValueError, SyntaxError, TypeError, MemoryError, RecursionError:
            continue
        yield meaning
    yield text
    yield text.encode("utf-8", "surrogateescape")


def encodable(text: str) -> str:
    """The text with escapes for the bytes of a command line that are not UTF-8."""
    return text.encode("utf-8", "backslashreplace").decode()


def key_argument(text: str | None) -> KeyArgument | None:
    """Encode the `meanings` of a key for the leader."""
    if text is None:
        return None
    candidates = []
    for meaning in meanings(text):
        with suppress(TypeError, ValueError, OverflowError, RecursionError):  # no key has such a value
            candidates.append(msgspec.msgpack.encode(meaning))
    return KeyArgument(encodable(text), tuple(dict.fromkeys(candidates)))


def shell_word(key: Any) -> str:
    """A key of plain data as one printable word for a shell, which `key_argument` reads back."""
    text = key.decode("utf-8", "surrogateescape") if isinstance(key, bytes) else key
    if isinstance(text, str) and text.isprintable() and not {"'", '"'}.intersection(text):
        return quote(text)
    try:
        return quote(json.dumps(key))
    except TypeError:  # JSON has no bytes
        return quote(repr(key))
