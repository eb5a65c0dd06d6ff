"""Refuses an argument or a result that each decoding would change.

Decoding runs `__post_init__` again. One that adds a tax would add it twice, so the receiver would get another value than the sender had.

A hook that normalizes or derives a field is harmless, although it too may change a value once, if that was changed after its creation. So
only a change by a second decoding counts.
"""

from collections.abc import Callable
from typing import Any, get_origin

import msgspec
from msgspec.inspect import type_info

from stretto.services.values.declared import records_in

_HOOKS = ("__post_init__", "__attrs_post_init__")


def post_init_check(
    declared: Any, subject: str, encode: Callable[[Any], bytes], decode: Callable[[bytes], Any]
) -> Callable[[bytes], None] | None:
    """A function that raises TypeError about `subject` if each decoding changes an encoded value. None if this type has no hook."""
    classes = (get_origin(record.cls) or record.cls for record in records_in(type_info(declared)))
    names = sorted({kind.__name__ for kind in classes if any(hasattr(kind, hook) for hook in _HOOKS)})
    if not names:
        return None

    def check(encoded: bytes) -> None:
        try:
            arrived = encode(decode(encoded))
            is_stable = arrived == encoded or encode(decode(arrived)) == arrived
        except msgspec.DecodeError, UnicodeDecodeError, TypeError:  # a value of the wrong type has its own error
            return
        if not is_stable:
            raise TypeError(
                f"{subject} would arrive changed, since each decoding runs the __post_init__ of {' or '.join(names)} again;"
                " compute the value in a property, or in a class method that creates the record"
            )

    return check
