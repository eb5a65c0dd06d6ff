"""Tells which global, variable of a closure or plain attribute an expression reads or changes."""

import ast
import gc
from collections.abc import Iterator, MutableMapping, MutableSequence, MutableSet
from types import FunctionType, ModuleType
from typing import Any, NamedTuple

from stretto.services.edits.clocks.outputs import name_of
from stretto.services.edits.clocks.scope import Scope, attribute_of, is_class, is_standard, links_of
from stretto.services.late_imports import codes_in
from stretto.services.lints.references import leads_to_container
from stretto.services.undo_log import Container

type Variable = tuple[int, str]
"""The id of a namespace, and a name in it. With an empty name, the contents of a collection, an iterator or a closure's cell."""

_MUTABLE = (MutableMapping, MutableSequence, MutableSet, Iterator)

REMOVING = frozenset(("clear", "discard", "move_to_end", "pop", "popitem", "popleft", "remove"))
_ADDING = frozenset(("add", "append", "appendleft", "extend", "extendleft", "insert", "setdefault", "update"))
_CHANGING_METHODS = REMOVING | _ADDING | {"__next__", "difference_update", "intersection_update", "reverse", "rotate", "sort", "subtract"}
_CHANGING_FUNCTIONS = frozenset(("heappop", "heappush", "heappushpop", "heapreplace", "insort", "insort_left", "insort_right", "next"))
"""These change their first argument."""


class Change(NamedTuple):
    """A place at which a function changes a variable."""

    variable: Variable
    name: ast.expr
    """The expression that names the variable."""
    node: ast.expr
    """The target of the assignment, or the call."""


class Variables:
    """Judges the expressions of one function."""

    def __init__(self, function: FunctionType, scope: Scope) -> None:
        self._scope = scope
        self._globals = function.__globals__
        self._cells = dict(zip(function.__code__.co_freevars, function.__closure__ or (), strict=True))
        _, *inner = codes_in(function.__code__)
        self._inner_names = {name for code in inner for name in (*code.co_varnames, *code.co_cellvars)}  # these may hide a global

    def value_of(self, node: ast.expr) -> Any:
        """The object that an expression names; None if it is unknown, or may be stored."""
        links = links_of(node)
        values = [*map(self._scope.resolve, links)]
        is_in_record = name_of(links[0]) == "self" and is_class(values[0])
        if is_in_record or name_of(links[0]) in self._inner_names or any(issubclass(type(value), Container) for value in values):
            return None
        return values[-1]

    def is_local(self, name: str) -> bool:
        """Whether a name belongs to one run of the function, or of a function within it."""
        return self._scope.is_local(name) or name in self._inner_names

    def read_by(self, node: ast.AST) -> set[Variable]:
        """The variables whose change a name or an attribute would show."""
        if not (isinstance(node, ast.Name | ast.Attribute) and isinstance(node.ctx, ast.Load)):
            return set()
        found = set(filter(None, [self._binding(node)]))
        if issubclass(type(value := self.value_of(node)), _MUTABLE):
            found.add((id(value), ""))
        if isinstance(node, ast.Attribute) and (holder := self.value_of(node.value)) is not None:
            found.update((id(base), node.attr) for base in (holder if is_class(holder) else type(holder)).__mro__)
        return found

    def changed_by(self, node: ast.AST) -> Change | None:
        """The change that a call, or the target of an assignment, makes."""
        match node:
            case ast.Name(ctx=ast.Store() | ast.Del()):
                return (variable := self._binding(node)) and Change(variable, node, node)
            case ast.Attribute(holder, name, ast.Store() | ast.Del()):
                if (variable := self._binding(node)) is None:
                    return self._change_within(holder, node)
                return Change(variable, node, node) if _is_plain_attribute(self.value_of(holder), name) else None
            case ast.Subscript(target, _, ast.Store() | ast.Del()):
                return self._change_within(target, node)
            case ast.Call(function, [target, *_]) if name_of(function) in _CHANGING_FUNCTIONS:
                return self._change_within(target, node)
            case ast.Call(ast.Attribute(target, method)) if method in _CHANGING_METHODS:
                change = self._change_within(target, node)
                return change if change and (change.name is target or _has_plain_items(self.value_of(change.name))) else None
        return None

    def _binding(self, node: ast.Name | ast.Attribute) -> Variable | None:
        if isinstance(node, ast.Attribute):
            holder = self.value_of(node.value)
            return None if holder is None else (id(vars(holder) if type(holder) is ModuleType else holder), node.attr)
        if self.is_local(node.id):
            return None
        return (id(self._cells[node.id]), "") if node.id in self._cells else (id(self._globals), node.id)

    def _change_within(self, target: ast.expr, node: ast.expr) -> Change | None:
        """The change of the collection or iterator that `target` is, or is a part of."""
        while (value := self.value_of(target)) is None:
            match target:
                case ast.Subscript(holder) | ast.Attribute(holder) | ast.Call(ast.Attribute(holder, "get" | "setdefault")):
                    target = holder
                case _:
                    return None
        is_stray = issubclass(type(value), _MUTABLE) and not leads_to_container(value, set())
        return Change((id(value), ""), target, node) if is_stray else None


def _is_plain_attribute(holder: Any, name: str) -> bool:
    """Whether an assignment only replaces a value. A setter or a `__setattr__` may use a container."""
    has_setter = hasattr(type(attribute_of(holder, name)), "__set__")
    return not has_setter and not (type(attribute_of(type(holder), "__setattr__")) is FunctionType and leads_to_container(holder, set()))


def _has_plain_items(collection: Any) -> bool:
    """Whether the items are of Python's own classes. In a table of metrics or strategies, `add` and `update` mean something else."""
    items = dict.values(collection) if issubclass(type(collection), dict) else gc.get_referents(collection)
    return all(map(is_standard, set(map(type, items))))
