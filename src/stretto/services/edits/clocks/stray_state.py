"""Finds state outside the containers: a global or a plain attribute that calls both change and read. It is one of `UserCode.defects`.

A rollback misses such a change, and a restart loses it. That does no harm to a metric, which only logs and other metrics read, nor to a
kept pure result. So the scan begins with no variable counted as read, and adds those whose values reach more than that, until none is left.

Like the scan for clocks, it is a heuristic. It misses a change through a parameter or a function's result, and one within a library.
"""

import ast
import os
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from types import FunctionType, MethodType
from typing import Any
from weakref import WeakKeyDictionary

from stretto.services.edits.clocks.call_graph import RecordMethods, callees, entry_points, is_in_project
from stretto.services.edits.clocks.liveness import body_of, live_nodes
from stretto.services.edits.clocks.memos import fills_in, memoizes
from stretto.services.edits.clocks.outputs import Outputs
from stretto.services.edits.clocks.scope import Scope, attribute_of, is_class, links_of, unwrapped
from stretto.services.edits.clocks.source_trees import EXEMPTION, source_of, tree_of
from stretto.services.edits.clocks.variables import Change, Variable, Variables
from stretto.services.edits.project import Project
from stretto.services.instance import ServiceInstance

_scanned: WeakKeyDictionary[type, tuple[str, ...]] = WeakKeyDictionary()


def stray_state(instance: ServiceInstance) -> tuple[str, ...]:
    """Describe each such variable, with a place that changes it and one that reads it."""
    if (service_class := type(instance.service)) not in _scanned:
        _scanned[service_class] = ()
        with suppress(Exception):
            _scanned[service_class] = tuple(_Scanner(instance).findings())
    return _scanned[service_class]


class _Function:
    """A function of the project, with the object that is its `self`. Raises KeyError if it has no source."""

    def __init__(self, function: FunctionType, owner: Any) -> None:
        self.code = function.__code__
        self.tree = tree_of(function)
        self.scope = Scope(function, owner)
        self.scope.add_imports(self.tree)
        self.scope.add_aliases(self.tree)
        self.variables = Variables(function, self.scope)
        exempt = source_of(self.code.co_filename, function.__globals__).exempt_nodes(self.tree)
        self.nodes = [node for statement in body_of(self.tree) for node in ast.walk(statement) if node not in exempt]
        self.changes = [*filter(None, map(self.variables.changed_by, self.nodes))]
        self.subscripted = {node.value for node in self.nodes if isinstance(node, ast.Subscript)}
        self.discarded = {node.value for node in self.nodes if isinstance(node, ast.Expr)}
        """The expressions whose values nothing uses."""

    def reads(self, live: set[ast.AST]) -> Iterator[tuple[Variable, ast.expr]]:
        """The variables that these nodes read. An update of a variable from itself is no read, nor is the object of a command."""
        commands = (call.func for call in self.discarded if isinstance(call, ast.Call) and isinstance(call.func, ast.Attribute))
        receivers = {link for command in commands for link in links_of(command)}
        updated = {part: change.variable for node in self.nodes if (change := self._made_by(node)) for part in ast.walk(node)}
        for node in self.nodes:
            if isinstance(node, ast.expr) and node in live and node not in receivers:
                yield from ((variable, node) for variable in self.variables.read_by(node) if variable != updated.get(node))

    def returned(self) -> list[ast.expr]:
        return [node.value for node in self.nodes if isinstance(node, ast.Return) and node.value is not None]

    def _made_by(self, statement: ast.AST) -> Change | None:
        match statement:
            case ast.Assign([node]) | ast.AugAssign(node) | ast.AnnAssign(node) | ast.Delete([node]) | ast.Expr(node):
                return self.variables.changed_by(node)
        return None

    def location(self, node: ast.expr) -> str:
        return f"{os.path.basename(self.code.co_filename)}:{node.lineno}"


type _Changes = list[tuple[_Function, Change]]
type _Reads = list[tuple[_Function, ast.expr]]


def _is_filled(places: _Changes, reads: _Reads) -> bool:
    """Whether a variable is only filled at its first use, and no read shows whether that has happened."""
    fills = [fill for function, _ in places for fill in fills_in(function.tree, function.variables)]
    own = [fill for fill in fills if any(change in fill.changes for _, change in places)]
    if not all(any(change in fill.changes for fill in own) for _, change in places):
        return False
    others = [(function, node) for function, node in reads if all(node is not fill.tested for fill in own)]
    if any(change.node in fill.flags for fill in own for _, change in places):
        return not others
    return not any(fill.is_keyed for fill in own) or all(node in function.subscripted for function, node in others)


class _UnreadOutputs(Outputs):
    """Counts any change of a variable as output, unless that is in `read`."""

    def __init__(
        self, function: _Function, is_ours: Callable[[Any], bool], only_reports: Callable[[FunctionType, Any], bool], read: set[Variable]
    ) -> None:
        super().__init__(function.scope, is_ours, only_reports, (), set())
        self._variables = function.variables
        self._read_variables = read

    def is_output(self, call: ast.Call) -> bool:
        return self.is_unread(call) or super().is_output(call)

    def is_unread(self, target: ast.expr) -> bool:
        change = self._variables.changed_by(target)
        return change is not None and change.variable not in self._read_variables


class _Scanner:
    """Follows the calls of one service within its project."""

    def __init__(self, instance: ServiceInstance) -> None:
        self._is_ours = partial(is_in_project, Project(type(instance.service)))
        self._records = RecordMethods(instance)
        self._functions: dict[tuple[FunctionType, int], _Function | None] = {}  # by the owner's ID, since it need not be hashable
        self._live: dict[tuple[_Function, bool], set[ast.AST]] = {}
        self._read: set[Variable] = set()
        methods = (method for name, method in entry_points(instance, with_queries=True) if name != "__init__")
        self._entries = [function for method in methods for function in self._parts_of(method, instance.service)]

    def findings(self) -> Iterator[str]:
        changes: dict[Variable, _Changes] = {}
        for function in dict.fromkeys(function for function, _ in self._reached(lambda function, is_result_used: set())):
            for change in function.changes:
                changes.setdefault(change.variable, []).append((function, change))
        if not changes:
            return
        reads = self._reads_of(set(changes))
        for variable, places in changes.items():
            if variable in reads and not (_is_filled(places, reads[variable]) or self._is_memo(places, reads[variable])):
                (writer, change), (reader, read) = places[0], reads[variable][0]
                yield (
                    f"{ast.unparse(change.name)} is changed at {writer.location(change.node)} and read at {reader.location(read)}, but is"
                    " no container, so a rollback misses the change, and a restart loses it; keep state in a Cell or Map, and a pure result"
                    f" with functools.cache. If it is only a metric, or otherwise reaches no data, result or event, end each line that"
                    f" changes it with `{EXEMPTION}`"
                )

    def _reads_of(self, changed: set[Variable]) -> dict[Variable, _Reads]:
        """The places at which the values of these variables reach more than output."""
        while True:
            reads: dict[Variable, _Reads] = {}
            for function, is_result_used in self._reached(self._live_nodes):
                for variable, node in function.reads(self._live_nodes(function, is_result_used)):
                    if variable in changed:
                        reads.setdefault(variable, []).append((function, node))
            for function in self._entries:
                for node in function.returned():  # a result shows all attributes of its object
                    for variable in (each for each in changed if each[0] == id(function.variables.value_of(node))):
                        reads.setdefault(variable, []).append((function, node))
            if reads.keys() <= self._read:
                return reads
            self._read.update(reads)
            self._live.clear()

    def _is_memo(self, places: _Changes, reads: _Reads) -> bool:
        function = places[0][0]
        changes = [change for each, change in places if each is function]
        is_private = all(each.code is function.code for each, _ in (*places, *reads))
        return is_private and memoizes(function.tree, self._live_nodes(function, True), function.variables, changes)

    def _reached(self, live_in: Callable[[_Function, bool], set[ast.AST]]) -> list[tuple[_Function, bool]]:
        """The functions that calls may run, each with whether its result is used."""
        reached = [(function, True) for function in self._entries]
        seen = set(reached)
        for function, is_result_used in reached:
            live = live_in(function, is_result_used)
            commands = {call.func for call in function.discarded if isinstance(call, ast.Call)}
            for node in function.nodes:
                for target, owner in self._targets(function, node):
                    for callee in self._parts_of(target, owner):
                        if (step := (callee, node in live and node not in commands)) not in seen:
                            seen.add(step)
                            reached.append(step)
        return reached

    def _targets(self, function: _Function, node: ast.AST) -> Iterator[tuple[Any, Any]]:
        """What a node may run, each with its owner. A function counts wherever it is named, since it may be passed on."""
        scope = function.scope
        yield from self._records.meant_by(scope, node)
        if isinstance(node, ast.Call) and is_class(kind := scope.resolve(node.func)):
            yield attribute_of(kind, "__init__"), kind
            yield from ((target, owner) for _, target, owner in callees(kind, kind, node))
        elif isinstance(node, ast.Name | ast.Attribute):
            target, owner = scope.resolve(node), scope.owner_for(node)
            if type(target) is classmethod and isinstance(node, ast.Attribute) and is_class(holder := scope.resolve(node.value)):
                owner = holder
            elif type(target) is MethodType:
                owner = target.__self__
            elif type(target) is property and isinstance(node.ctx, ast.Store):
                yield target.fset, owner
            elif not is_class(target) and self._is_ours(type(target)):
                yield attribute_of(type(target), "__call__"), target
            yield target, owner

    def _parts_of(self, target: Any, owner: Any) -> Iterator[_Function]:
        """A function and those that it wraps, as far as they belong to the project."""
        seen = set[FunctionType]()
        while type(function := unwrapped(target)) is FunctionType and function not in seen:
            seen.add(function)
            if (key := (function, id(owner))) not in self._functions:
                self._functions[key] = None
                if self._is_ours(function):
                    with suppress(Exception):  # such as a missing source file
                        self._functions[key] = _Function(function, owner)
            yield from filter(None, [self._functions[key]])
            target = vars(function).get("__wrapped__")

    def _live_nodes(self, function: _Function, is_result_used: bool) -> set[ast.AST]:
        if (key := (function, is_result_used)) not in self._live:
            self._live[key] = {function.tree}  # for recursive calls
            outputs = _UnreadOutputs(function, self._is_ours, self._only_reports, self._read)
            self._live[key] = live_nodes(function.tree, outputs, is_result_used=is_result_used)
        return self._live[key]

    def _only_reports(self, function: FunctionType, owner: Any) -> bool:
        parts = [*self._parts_of(function, owner)]
        return bool(parts) and not any(self._live_nodes(part, False) for part in parts)
