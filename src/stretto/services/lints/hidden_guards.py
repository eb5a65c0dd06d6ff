"""Finds the guards that no call would ask. They are among `UserCode.defects`.

A machine finds guards by their mark, and calls them by name. So a decorator that hides the mark switches one off, and so does a base class
that has the same name. Asking such a guard all the same would change the outcomes in old logs.
"""

from collections.abc import Iterator
from types import FunctionType

from stretto.services.callers import functions_in, guards_of, is_guard
from stretto.services.late_imports import codes_in
from stretto.services.lints.references import reachable

_WRAPPER_DEPTH = 9
"""The longest path from a member of a class to the function that it wraps, in references. A closure takes three."""


def hidden_guards(service: type) -> Iterator[str]:
    """Describe each such guard of a service class and its bases."""
    names = guards_of(service)
    asked = {id(function) for base in service.__mro__ for name in names for function in functions_in(vars(base).get(name))}
    for base in service.__mro__:
        for name, member in vars(base).items():
            if name not in names and _wraps_guard(member, asked):
                yield (
                    f"{base.__name__}.{name} wraps a guard in an object that hides it, so no call asks it;"
                    " call that object from a plain method with @guard"
                )
    for name in names:
        yield from _hidden_by_other_base(service, name)


def _wraps_guard(member: object, asked: set[int]) -> bool:
    """Whether a member is used as a method, and holds a guard whose id is not in `asked`."""
    if not (callable(member) or hasattr(type(member), "__get__")):
        return False
    return any(type(each) is FunctionType and is_guard(each) for each in reachable(member, _WRAPPER_DEPTH, set(asked)))


def _hidden_by_other_base(service: type, name: str) -> Iterator[str]:
    """A subclass may override a guard, since its author knows of it. Any other class must pass the call on."""
    owners = [base for base in service.__mro__ if name in vars(base)]
    marked = tuple(base for base in owners if is_guard(vars(base)[name]) or _wraps_guard(vars(base)[name], set()))
    running = _running(owners, name)
    for base in owners:
        is_covered = any(issubclass(each, base) or vars(each)[name] is vars(base)[name] for each in running)
        if issubclass(base, marked) and not is_covered:
            yield (
                f"{running[-1].__name__}.{name} hides the guard {base.__name__}.{name}, so no call asks it; rename one of them, or override"
                f" both in {service.__name__}"
            )
            return


def _running(owners: list[type], name: str) -> list[type]:
    """The classes whose method of this name runs: the first, and those that it calls by `super()` or by their own names."""
    running = owners[:1]
    for owner in running:
        used = {each for function in functions_in(vars(owner)[name]) for code in codes_in(function.__code__) for each in code.co_names}
        if name in used:
            later = owners[owners.index(owner) + 1 :]
            running += [base for base in later if base.__name__ in used or ("super" in used and base is later[0])]
    return running
