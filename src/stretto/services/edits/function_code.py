"""The statements of a user's functions, and their checksums. Both come from the source, so they outlast comments and Python's releases."""

import ast
import dis
import re
from collections.abc import Iterator
from contextlib import suppress
from datetime import date, datetime, timedelta
from decimal import Decimal
from functools import partial
from inspect import isfunction
from types import FunctionType
from typing import Any
from weakref import WeakKeyDictionary
from zlib import crc32

from stretto.services.callers import functions_in
from stretto.services.edits.clocks.source_trees import tree_of
from stretto.services.edits.project import INSTALLED, NOT_USERS
from stretto.services.late_imports import codes_in, resolved

_SCALARS = (bool, int, float, str, bytes, Decimal, date, datetime, timedelta)

_bodies: WeakKeyDictionary[FunctionType, list[ast.stmt]] = WeakKeyDictionary()
"""A replica describes itself after the next release has replaced its files, so it keeps what it has read at its start."""


def body_of(function: FunctionType) -> list[ast.stmt]:
    """The statements without the docstring. If there is no source, one statement stands for the bytecode."""
    if function not in _bodies:
        _bodies[function] = _read_body(function)
    return _bodies[function]


def _read_body(function: FunctionType) -> list[ast.stmt]:
    try:
        tree = tree_of(function)
    except KeyError, SyntaxError:
        tree = None
    if isinstance(tree, ast.FunctionDef):
        return [each for each in tree.body if not (isinstance(each, ast.Expr) and isinstance(each.value, ast.Constant))]
    if isinstance(tree, ast.Lambda):
        return [ast.Expr(tree.body)]
    facts = [(code.co_code, code.co_names, [*filter(_is_constant, code.co_consts)]) for code in codes_in(function.__code__)]
    return [ast.Expr(ast.Call(ast.Name("bytecode"), [ast.Constant(crc32(ascii(facts).encode()))]))]


def is_users(function: FunctionType) -> bool:
    """Whether a function is neither Stretto's nor Python's."""
    return str(function.__module__).partition(".")[0] not in NOT_USERS


def checksum_of(member: object, owner: type) -> int:
    """A checksum of a method of `owner`, and of the methods, the project's functions and the upper-case constants that it names.

    It leaves out the names of functions, and what they reach through a module or another object. It is 0 for Stretto's own code.
    """
    texts: list[str] = []
    waiting = [*filter(is_users, functions_in(member))]
    seen = set(waiting)
    while waiting:
        function = waiting.pop()
        texts.append("\n".join(map(ast.unparse, body_of(function))))
        for name, value in _named_by(function, owner):
            if name.isupper() and _is_constant(constant := _comparable(value)):
                texts.append(f"{name} = {constant!a}")
            named = {each for each in functions_in(value) if isfunction(each) and _is_near(each, function)}
            waiting += named - seen
            seen |= named
    return crc32(ascii(sorted(texts)).encode()) if texts else 0


def text_of_hook(hook: Any, owner: type, within: tuple[int, ...] = ()) -> str:
    """A validator or converter of attrs, with all that it is made of. Its `repr` would hide functions, and list a set in any order.

    The names and the code within attrs are left out, since its releases change them. `within`: the IDs of the enclosing parts.
    """
    if id(hook) in within:
        return ""
    name = type(hook).__name__
    parts: list[Any] = []
    match hook:
        case FunctionType():
            name = "" if str(hook.__module__).startswith("attr.") else str(checksum_of(hook, owner))
            for cell in hook.__closure__ or ():
                with suppress(ValueError):  # it is not bound yet
                    parts.append(cell.cell_contents)
        case type():
            name = hook.__name__
        case partial():
            parts = [hook.func, *hook.args, *hook.keywords.items()]
        case dict():
            parts = [*hook.items()]
        case tuple() | list() | set() | frozenset():
            name, parts = "", [*hook]
        case object(__attrs_attrs__=attributes):
            parts = [getattr(hook, each.name, None) for each in attributes]
        case object(converter=converter):
            parts = [converter]
        case _:
            name = re.sub(" at 0x[0-9a-f]+", "", ascii(_comparable(hook)))
    return f"{name}({', '.join(sorted({text_of_hook(each, owner, (*within, id(hook))) for each in parts}))})"


def _comparable(value: Any) -> Any:
    """A pattern as its text, and a list or a set of constants as a tuple. The order of a set depends on the hash seed."""
    if isinstance(value, re.Pattern):
        return value.pattern
    if type(value) in (set, frozenset) and all(map(_is_constant, value)):
        return tuple(sorted(value, key=ascii))
    return tuple(value) if type(value) is list else value


def _named_by(function: FunctionType, owner: type) -> Iterator[tuple[str, Any]]:
    """The globals that a function loads, and the members of `owner` and its bases that it may load as attributes."""
    instructions = (each for code in codes_in(function.__code__) for each in dis.get_instructions(code) if each.opcode in dis.hasname)
    for name, is_global in {(each.argval, each.opname == "LOAD_GLOBAL") for each in instructions}:
        for names in [function.__globals__] if is_global else map(vars, owner.__mro__):
            if name in names:
                yield name, resolved(names[name])


def _is_near(function: FunctionType, caller: FunctionType) -> bool:
    """Whether a function is no library's, nor generated, as the `__init__` of a dataclass is."""
    file, packages = function.__code__.co_filename, {str(each.__module__).partition(".")[0] for each in (function, caller)}
    return is_users(function) and not file.startswith("<") and (len(packages) == 1 or not INSTALLED.search(file))


def _is_constant(value: Any) -> bool:
    return type(value) in _SCALARS or (type(value) is tuple and all(map(_is_constant, value)))
