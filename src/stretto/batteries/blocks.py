"""Context managers that hold a lease, and decorate only functions that run while they do."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import _GeneratorContextManager
from functools import wraps
from inspect import isasyncgenfunction, iscoroutine, iscoroutinefunction, isgeneratorfunction
from typing import Any, ParamSpec, TypeVar, cast

P = ParamSpec("P")
T = TypeVar("T")
F = TypeVar("F", bound=Callable[..., Any])


class Block(_GeneratorContextManager[T]):
    """What `contextmanager` returns. As a decorator it refuses coroutines and generators, whose bodies would run after the block."""

    def __call__(self, function: F) -> F:
        """Decorate a function, so that each call runs in such a block."""
        name = self.func.__name__
        refusal = f"@{name} would end before an `async def` runs; write `async with {name}_async(...)` inside it"
        if iscoroutinefunction(function) or isasyncgenfunction(function):
            raise TypeError(refusal)
        if isgeneratorfunction(function):
            raise TypeError(f"@{name} would end before a generator runs; write `with {name}(...)` inside it")

        @wraps(function)
        def checked(*arguments: Any, **named: Any) -> Any:
            if iscoroutine(result := function(*arguments, **named)):  # another decorator has hidden the `async def`
                result.close()
                raise TypeError(refusal)
            return result

        return super().__call__(cast(F, checked))


def block(generator: Callable[P, Iterator[T]]) -> Callable[P, Block[T]]:
    """`contextmanager`, for a `Block`."""

    @wraps(generator)
    def begin(*arguments: P.args, **named: P.kwargs) -> Block[T]:
        return Block(generator, arguments, named)  # type: ignore[arg-type]

    return begin
