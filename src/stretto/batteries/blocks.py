"""Context managers that hold a lease, and decorate only functions that run while they do."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Callable, Generator, Iterator
from contextlib import AsyncContextDecorator, ContextDecorator, _GeneratorContextManager
from functools import wraps
from inspect import isasyncgenfunction, iscoroutine, iscoroutinefunction, isgeneratorfunction, unwrap
from typing import Any, ParamSpec, TypeVar, cast

P = ParamSpec("P")
T = TypeVar("T")
F = TypeVar("F", bound=Callable[..., Any])


class Block(_GeneratorContextManager[T]):
    """What `contextmanager` returns. As a decorator it refuses coroutines and generators, whose bodies would run after the block."""

    def __call__(self, function: F) -> F:
        """Decorate a function, so that each call runs in such a block."""
        name, inner = self.func.__name__, unwrap(function)
        of_async = f"@{name} would end before an `async def` runs; write `async with {name}_async(...)` inside it"
        of_generator = f"@{name} would end before a generator runs; write `with {name}(...)` inside it"
        if iscoroutinefunction(function) or isasyncgenfunction(function):
            raise TypeError(of_async)
        if isgeneratorfunction(function):
            raise TypeError(of_generator)

        @wraps(function)
        def checked(*arguments: Any, **named: Any) -> Any:
            result = function(*arguments, **named)  # only this shows whether another decorator has run the body
            if iscoroutine(result):
                result.close()
                raise TypeError(of_async)
            if isasyncgenfunction(inner) and isinstance(result, AsyncGenerator | AsyncContextDecorator):
                raise TypeError(of_async)
            if isgeneratorfunction(inner) and isinstance(result, Generator | ContextDecorator):
                raise TypeError(of_generator)
            return result

        return super().__call__(cast(F, checked))


def block(generator: Callable[P, Iterator[T]]) -> Callable[P, Block[T]]:
    """`contextmanager`, for a `Block`."""

    @wraps(generator)
    def begin(*arguments: P.args, **named: P.kwargs) -> Block[T]:
        return Block(generator, arguments, named)  # type: ignore[arg-type]

    return begin
