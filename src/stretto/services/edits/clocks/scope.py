"""Resolves the names in a function without running it. Its imports are executed, but no property, lazy proxy or module `__getattr__`."""

import ast
from collections import ChainMap, Counter
from collections.abc import Iterator, Mapping
from contextlib import suppress
from functools import cache, cached_property, partial
from random import Random
from types import CodeType, FunctionType, GetSetDescriptorType, MemberDescriptorType, MethodType, ModuleType
from typing import Any

from stretto.services.edits.project import NOT_USERS
from stretto.services.late_imports import codes_in, finish_lazy_imports, finish_submodules, resolved

_CACHED: Any = type(cache(int))


class Scope:
    """The names that a function sees. `owner`: its `self`, or the class of that if there is no object yet."""

    def __init__(self, function: FunctionType, owner: Any) -> None:
        finish_lazy_imports(function)
        self._code = code = function.__code__
        self._owner = owner
        self._class: type = owner if is_class(owner) else type(owner)
        self._locals: dict[str, Any] = dict.fromkeys((*code.co_varnames, *code.co_cellvars)) | {"self": owner, "cls": self._class}
        for name, cell in zip(code.co_freevars, function.__closure__ or (), strict=True):
            with suppress(ValueError):  # the cell is empty
                self._locals[name] = cell.cell_contents
        self._globals = function.__globals__

    def mentioned(self) -> Iterator[tuple[Any, Any]]:
        """Yield what the function may refer to, each with its owner. Judging by the compiled code is much faster than parsing."""
        names = names_in(self._code)
        waiting = [(value, self._owner) for value in (*self._locals.values(), *map(self._globals.get, names))]
        seen = {id(None)}
        while waiting:
            value, owner = waiting.pop()
            if id(value) not in seen:
                seen.add(id(value))
                yield value, owner
                waiting += [(member, self._owner_within(value)) for member in _members(value, names)]

    def add_imports(self, tree: ast.AST) -> None:
        """Bind the names that the function imports itself. Otherwise the findings would depend on which calls have run."""
        for node in ast.walk(tree):
            if isinstance(node, ast.Import | ast.ImportFrom):
                with suppress(Exception):  # the function gets that error too
                    exec(compile(ast.Module([node], []), self._code.co_filename, "exec"), self._globals, self._locals)

    def add_aliases(self, tree: ast.AST) -> None:
        """Bind the local variables that are assigned only once, if their value is known."""
        nodes = [*ast.walk(tree)]
        stores = Counter(node.id for node in nodes if isinstance(node, ast.Name) and not isinstance(node.ctx, ast.Load))
        stores.update(node.arg for node in nodes if isinstance(node, ast.arg))
        for node in nodes:
            match node:
                case ast.Assign([ast.Name(name)], value) if stores[name] == 1 and self.is_local(name):
                    self._locals[name] = self.resolve(value)

    def is_local(self, name: str) -> bool:
        """Whether a name is a parameter or a variable of the function itself."""
        return name in self._code.co_varnames or name in self._code.co_cellvars

    def owner_for(self, node: ast.AST) -> Any:
        """The owner of the method or property that an expression names."""
        return self._owner_within(self.resolve(node.value)) if isinstance(node, ast.Attribute) else self._owner

    def _owner_within(self, holder: Any) -> Any:
        return self._owner if holder is None or type(holder) is ModuleType or is_class(holder) else holder

    def resolve(self, node: ast.AST) -> Any:
        """The value of a name or a chain of attributes; None if it is unknown."""
        match node:
            case ast.Name(name):
                return resolved(ChainMap(self._locals, self._globals).get(name))
            case ast.Call(ast.Name("type"), [ast.Name("self")]) | ast.Attribute(ast.Name("self"), "__class__"):
                return self._class
            case ast.Attribute(ast.Call(ast.Name("super")), name) if self._locals.get("__class__") in self._class.__mro__:
                bases = self._class.__mro__[self._class.__mro__.index(self._locals["__class__"]) + 1 :]
                return next((vars(base)[name] for base in bases if name in vars(base)), None)
            case ast.Attribute(holder, name):
                if name.startswith("__") and not name.endswith("__"):
                    name = next((mangled for mangled in sorted(names_in(self._code)) if mangled.endswith(name)), name)
                return attribute_of(self.resolve(holder), name)
        return None


def is_class(value: Any) -> bool:
    """Like `isinstance(value, type)`, which would wake a lazy proxy."""
    return issubclass(type(value), type)


def is_standard(definition: Any) -> bool:
    """Whether a class or a function is part of Python or of Stretto."""
    return str(definition.__module__).partition(".")[0] in NOT_USERS


def links_of(node: ast.expr) -> list[ast.expr]:
    """The links of a chain of attributes, items and calls: `a`, `a.b` and `a.b()` for the last of these."""
    if isinstance(node, ast.Attribute | ast.Subscript | ast.Call):
        return [*links_of(node.func if isinstance(node, ast.Call) else node.value), node]
    return [node]


def attribute_of(holder: Any, name: str) -> Any:
    """An attribute of a module, a class, a random generator or an object that is not standard, as it is stored; else None."""
    return next(_members(holder, {name}), None)


def unwrapped(value: Any) -> Any:
    """The function behind a method, a property, a partial or a cache."""
    if type(value) in (staticmethod, classmethod, MethodType):
        return unwrapped(value.__func__)
    if type(value) in (partial, cached_property):
        return unwrapped(value.func)
    if type(value) is _CACHED:
        return unwrapped(value.__wrapped__)
    return unwrapped(value.fget) if type(value) is property else value


def _members(holder: Any, names: set[str]) -> Iterator[Any]:
    if type(holder) is ModuleType:
        finish_submodules(holder, names)
    return (_value_in(holder, namespace[name]) for namespace in _namespaces(holder) for name in namespace.keys() & names)


def _value_in(holder: Any, member: Any) -> Any:
    """A slot stands for its content, and a lazy import for what it imports."""
    if type(member) is MemberDescriptorType and not is_class(holder):
        with suppress(AttributeError, TypeError):  # the slot is empty, or of another class
            return member.__get__(holder)
    return resolved(member)


def _namespaces(value: Any) -> list[Mapping[str, Any]]:
    if type(value) is ModuleType:
        return [vars(value)]
    if is_class(value):
        return [*map(vars, value.__mro__)]
    if is_standard(type(value)) and not issubclass(type(value), Random):
        return []
    own = attribute_of(type(value), "__dict__")  # a proxy has a property here
    return [*([own.__get__(value)] if type(own) is GetSetDescriptorType else []), *_namespaces(type(value))]


def names_in(code: CodeType) -> set[str]:
    """The globals and attributes that a function names."""
    return {name for each in codes_in(code) for name in each.co_names}
