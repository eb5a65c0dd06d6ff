"""Configurations as entries of the log."""

from __future__ import annotations

from collections.abc import Sequence

import msgspec

from stretto.replication.messages import CONFIGURATION, Configuration, Request

_decode = msgspec.msgpack.Decoder(Configuration).decode


def configuration_in(entry: Request) -> Configuration | None:
    """The configuration in a configuration entry; None if the entry is malformed."""
    try:
        (operation,) = entry.operations
        return _decode(operation)
    except (ValueError, msgspec.DecodeError):
        return None


def is_sealed(entries: Sequence[Request]) -> bool:
    """Whether a log that ends with these entries ends with a configuration."""
    return bool(entries) and entries[-1].session == CONFIGURATION
