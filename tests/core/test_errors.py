"""The tree of exceptions in core/errors.py is the one in the code, and users get all that they can meet from `stretto`."""

import pkgutil
import re
from collections.abc import Iterator
from importlib import import_module

import pytest

import stretto
from stretto.apps.kv import KeyValueStore
from stretto.core import errors
from stretto.core.results import too_large
from stretto.services.codec import ServiceCodec

LINE = re.compile(r"^ {4}((?:│   |    )*)[├└]── (\w+) +\S")


def drawn() -> Iterator[tuple[str, str]]:
    """Each exception of the drawing with its base."""
    path = []
    for line in (errors.__doc__ or "").splitlines():
        if line.strip().isidentifier():
            path = [line.strip()]
        elif found := LINE.match(line):
            depth = len(found[1]) // 4 + 1
            path[depth:] = [found[2]]
            yield path[depth], path[depth - 1]


def defined() -> set[type[Exception]]:
    """All exceptions that modules of the package define for others."""
    found: set[type[Exception]] = set()
    for module in pkgutil.walk_packages(stretto.__path__, "stretto."):
        if not module.name.endswith(("__main__", "models.orders_v1")):  # the latter stands for a user's service
            for name, value in vars(import_module(module.name)).items():
                if isinstance(value, type) and issubclass(value, Exception) and value.__module__ == module.name and name[0] != "_":
                    found.add(value)
    return found


@pytest.mark.thorough
def test_documented_tree_matches_the_exception_hierarchy() -> None:
    assert sorted(drawn()) == sorted((error.__name__, base.__name__) for error in defined() for base in error.__bases__)


def test_too_large_a_result_says_which_setting_to_raise_and_where():
    with pytest.raises(stretto.ResultTooLarge, match=r"of 9 bytes; max_result_bytes is 8: .* raise max_result_bytes, under \[limits\] in"):
        raise ServiceCodec(KeyValueStore).failure(too_large(9, 8))


def test_errors_that_users_meet_are_exported() -> None:
    public = {name for name, value in vars(errors).items() if isinstance(value, type) and issubclass(value, Exception)}
    assert public <= set(stretto.__all__)
    assert all(getattr(stretto, name) is getattr(errors, name) for name in public)
