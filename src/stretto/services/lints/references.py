"""Searches the objects that a constant refers to, without running any of their code."""

import gc
from collections.abc import Iterator
from types import FunctionType, ModuleType
from typing import Any

from stretto.services.undo_log import Container

_CONTAINER_DEPTH = 5
"""The longest path from a constant to a container that is searched, in references."""


def reachable(start: object, depth: int, seen: set[int]) -> Iterator[Any]:
    """Yield the objects within `depth` references, by way of those whose ids are not in `seen`.

    Classes and modules lead nowhere, and a function only to its closure. Otherwise the search would cover the whole process.
    """
    level = [start]
    for _ in range(depth):
        objects = (each for each in level if not issubclass(type(each), type | ModuleType))  # `isinstance` would wake a lazy proxy
        parts = (each.__closure__ if type(each) is FunctionType else each for each in objects)
        found = {id(each): each for each in gc.get_referents(*parts) if gc.is_tracked(each) and id(each) not in seen}
        seen |= found.keys()
        level = list(found.values())
        yield from level


def leads_to_container(constant: object, seen: set[int]) -> bool:
    """Whether a container is near, by way of objects whose ids are not in `seen`."""
    return any(issubclass(type(each), Container) for each in reachable(constant, _CONTAINER_DEPTH, seen))
