"""Routes log records to a server's log, however its service configures `logging`.

A replica or gateway imports the user's code, and shares `logging` with it. `dictConfig` disables the existing loggers and removes the
root's handlers. `basicConfig` adds a handler that repeats each line, and blocks calls while nobody reads standard error. Undoing that
once is not enough: it may happen again in any `__init__` or late import, and `logging` has no hook for a change of its configuration.

So three of its methods are wrapped. While a log is open, Stretto's records reach it directly, and a `StreamHandler` of standard output
or error passes its records to it. All other handlers stay the user's.
"""

from __future__ import annotations

import logging
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from functools import cache
from typing import Any, NamedTuple


class _Route(NamedTuple):
    log: logging.Handler
    level: int
    """Stretto's records of at least this level cannot be silenced."""


_routes: list[_Route] = []
"""The open logs; a server has one."""


@contextmanager
def routing_to(log: logging.Handler) -> Iterator[None]:
    """In the block, `log` gets each record once. It always gets Stretto's warnings, and level INFO too if the root logger has that now."""
    _wrap_logging()
    root = logging.getLogger()
    route = _Route(log, logging.INFO if root.level <= logging.INFO else logging.WARNING)
    log.addFilter(_is_first_arrival)
    root.addHandler(log)
    _routes.append(route)
    try:
        yield
    finally:
        _routes.remove(route)
        root.removeHandler(log)


def _is_first_arrival(record: logging.LogRecord) -> bool:
    """The mark is on the record, so that the copy of a `QueueHandler` has it too."""
    is_first = not hasattr(record, "_stretto_logged")
    record._stretto_logged = True
    return is_first


def _route_of(logger: logging.Logger) -> _Route | None:
    return _open_route() if logger.name.partition(".")[0] == "stretto" else None


def _open_route() -> _Route | None:
    return next(reversed(_routes), None)


@cache
def _wrap_logging() -> None:
    """The wrappers stay, since another library may wrap them in turn. Without an open log they change nothing."""
    plain_is_enabled, plain_handle, plain_emit = logging.Logger.isEnabledFor, logging.Logger.handle, logging.StreamHandler.emit

    def is_enabled(self: logging.Logger, level: int) -> bool:
        return plain_is_enabled(self, level) or ((route := _route_of(self)) is not None and level >= route.level)

    def handle(self: logging.Logger, record: logging.LogRecord) -> None:
        if route := _route_of(self):
            route.log.handle(record)
            self.callHandlers(record)
        else:
            plain_handle(self, record)

    def emit(self: logging.StreamHandler[Any], record: logging.LogRecord) -> None:
        if (route := _open_route()) and self.stream in (sys.stdout, sys.stderr, sys.__stdout__, sys.__stderr__):
            route.log.handle(record)
        else:
            plain_emit(self, record)

    logging.Logger.isEnabledFor = is_enabled  # type: ignore[method-assign]
    logging.Logger.handle = handle  # type: ignore[method-assign]
    logging.StreamHandler.emit = emit  # type: ignore[method-assign, assignment]
