"""Recognizes the variables that only keep a pure result. Losing one costs time, and changes no outcome.

Such a variable looks much like a flag or a set of seen keys, which are state. The difference is that nothing shows whether it was filled.
"""

import ast
from collections.abc import Callable, Collection, Iterable, Iterator
from typing import NamedTuple

from stretto.services.edits.clocks.outputs import name_of
from stretto.services.edits.clocks.variables import REMOVING, Change, Variables
from stretto.services.lints.references import leads_to_container


class Fill(NamedTuple):
    """A block like `if table is None: table = load()` or `if n not in squares: squares[n] = n * n`. Every call would store the same."""

    tested: ast.expr
    """The variable in the condition."""
    changes: list[Change]
    flags: set[ast.expr]
    """The targets that get a literal, as in `is_loaded = True`. Any other read of those would show whether the block has run."""
    is_keyed: bool
    """Whether calls fill different items. Then anything but the lookup of an item would show which."""


def fills_in(function: ast.AST, variables: Variables) -> Iterator[Fill]:
    """The blocks of a function that only fill variables at their first use."""
    for node in ast.walk(function):
        match node:
            case ast.If(ast.Compare(key, [ast.NotIn()], [tested]), body, []):
                keys = _whole_names(key, _assignments(ast.walk(function)))
            case ast.If(ast.Compare(tested, [ast.Is()]) | ast.UnaryOp(ast.Not(), tested), body, []):
                keys = set()
            case _:
                continue
        inside = [part for statement in body for part in ast.walk(statement)]
        changes = [*filter(None, map(variables.changed_by, inside))]
        outer = {name for name in _bound(set(ast.walk(function)).difference(inside)) if variables.is_local(name)} - {"self", "cls"}
        is_isolated = outer.isdisjoint(_bound(inside) | _loaded(inside) - keys) and not _may_use_state(inside, variables)
        has_exit = any(isinstance(part, ast.Return | ast.Raise | ast.Break | ast.Continue) for part in inside)
        if is_isolated and not has_exit and any(change.variable in variables.read_by(tested) for change in changes):
            flags = {target for value, targets in _assignments(inside) if isinstance(value, ast.Constant) for target in targets}
            yield Fill(tested, changes, flags, is_keyed=bool(keys))


def memoizes(function: ast.AST, live: Collection[ast.AST], variables: Variables, changes: Collection[Change]) -> bool:
    """Whether a function uses a variable only to keep its own result, under a key that holds all its arguments.

    `changes`: all changes of that variable. `live`: the function's nodes that do more than report.
    """
    fills = [change for change in changes if not _is_eviction(change.node)]
    if len(fills) != 1 or _may_use_state(live, variables):
        return False
    variable, name, slot = fills[0]
    key = slot.slice if isinstance(slot, ast.Subscript) and slot.value is name else None
    assignments = _assignments(live)
    stored = next((value for value, targets in assignments if slot in targets), None)
    if stored is None or (key is None and slot is not name):
        return False
    parameters = {node.arg for node in ast.walk(function) if isinstance(node, ast.arg)} & _loaded(live) - {"self"}
    if not parameters <= _whole_names(key, assignments):
        return False

    def is_lookup(node: ast.AST | None) -> bool:
        match node:
            case ast.Subscript(table, index) | ast.Call(ast.Attribute(table, "get"), [index, *_]) if key is not None:
                return variable in variables.read_by(table) and ast.compare(index, key)
        return key is None and node is not None and variable in variables.read_by(node)

    found = {name_of(target) for value, targets in assignments if is_lookup(value) for target in targets}
    results = found | {name_of(each) for value, targets in assignments if slot in targets for each in (value, *targets)}

    def is_old(node: ast.AST) -> bool:
        return variable in variables.read_by(node) or (isinstance(node, ast.Name) and node.id in found)

    def is_result(node: ast.AST | None) -> bool:
        return is_lookup(node) or (isinstance(node, ast.Name) and node.id in results)

    first_line = min((node.lineno for node in live if isinstance(node, ast.expr) and is_old(node)), default=0)
    returned = [node.value for node in live if isinstance(node, ast.Return) and node.lineno >= first_line]
    return bool(returned) and all(map(is_result, returned)) and not any(_derives_from(node, is_old, is_result) for node in live)


def _derives_from(node: ast.AST, is_old: Callable[[ast.AST], bool], is_result: Callable[[ast.AST], bool]) -> bool:
    """Whether a statement computes something from the old value, as a counter does, or raises because there is one."""
    match node:
        case ast.AugAssign():
            return any(map(is_old, ast.walk(node)))
        case ast.Assign(_, value) | ast.AnnAssign(_, _, ast.expr() as value):
            return not is_result(value) and any(map(is_old, ast.walk(value)))
        case ast.If(test, body, orelse):
            return any(map(is_old, ast.walk(test))) and any(isinstance(statement, ast.Raise) for statement in body + orelse)
    return False


def _is_eviction(node: ast.expr) -> bool:
    return name_of(node.func) in REMOVING if isinstance(node, ast.Call) else isinstance(getattr(node, "ctx", None), ast.Del)


def _may_use_state(nodes: Collection[ast.AST], variables: Variables) -> bool:
    """Whether these nodes use a `self` that leads to containers for anything but its plain data."""
    harmless = {node.value for node in nodes if isinstance(node, ast.Attribute) and _is_plain_data(variables.value_of(node))}
    owners = [variables.value_of(node) for node in nodes if isinstance(node, ast.Name) and node.id == "self" and node not in harmless]
    return any(owner is None or leads_to_container(owner, set()) for owner in owners)


def _is_plain_data(value: object) -> bool:
    return not (value is None or callable(value) or hasattr(type(value), "__get__") or leads_to_container(value, set()))


def _assignments(nodes: Iterable[ast.AST]) -> list[tuple[ast.expr, list[ast.expr]]]:
    """The value and the targets of each plain assignment."""
    found: list[tuple[ast.expr, list[ast.expr]]] = []
    for node in nodes:
        match node:
            case ast.Assign(targets, value):
                found.append((value, targets))
            case ast.AnnAssign(target, _, ast.expr() as value) | ast.NamedExpr(target, value):
                found.append((value, [target]))
    return found


def _whole_names(key: ast.expr | None, assignments: list[tuple[ast.expr, list[ast.expr]]]) -> set[str]:
    """The variables of which a key holds more than an attribute or an item."""
    sources = [value for value, targets in assignments if isinstance(key, ast.Name) and key.id in map(name_of, targets)]
    nodes = [node for source in filter(None, (key, *sources)) for node in ast.walk(source)]
    partly = {node.value for node in nodes if isinstance(node, ast.Attribute | ast.Subscript) and name_of(node) != "items"}
    return _loaded(node for node in nodes if node not in partly)


def _loaded(nodes: Iterable[ast.AST]) -> set[str]:
    return {node.id for node in nodes if isinstance(node, ast.Name) and isinstance(node.ctx, ast.Load)}


def _bound(nodes: Collection[ast.AST]) -> set[str]:
    stored = {node.id for node in nodes if isinstance(node, ast.Name) and isinstance(node.ctx, ast.Store)}
    return stored | {node.arg for node in nodes if isinstance(node, ast.arg)}
