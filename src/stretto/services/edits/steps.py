"""Splits the `upgrade` methods of a service into steps, and finds out which of them would run.

An `upgrade` runs at every rise of the version. A statement that is left over from an earlier one would put stale data over live data, and
one that is added without a rise would never run. The judge finds both by comparing the steps of two descriptions.

A step is a simple statement, together with the loops and conditions around it. Comparisons of `old` or `self.version` with numbers are no
part of it; they are evaluated. Any other condition is taken to hold. The functions that a step calls are not read, apart from the
`upgrade` of a base class.
"""

import ast
from collections.abc import Iterator
from copy import deepcopy
from inspect import isfunction, unwrap
from types import FunctionType
from typing import Any, NamedTuple
from zlib import crc32

from msgspec.structs import replace

from stretto.services.calls.versions import code_version, first_version, is_service_class, lineage, upgrades_of
from stretto.services.edits.description import Step
from stretto.services.edits.function_code import body_of, is_users

_TEXT_LENGTH = 60
_TEST_NODES = (ast.Compare, ast.BoolOp, ast.UnaryOp, ast.BinOp, ast.Tuple, ast.List, ast.Set, ast.Constant)


class _Rise(NamedTuple):
    """A call of `upgrade`."""

    old: int
    new: int
    is_later: bool = False
    """Whether it is the imagined one, to the version after that of the code."""


def steps_of(service: Any, active: int) -> list[Step]:
    """The steps of a class and its `previous` ones while this version is active. Those of Stretto's own services are left out."""
    steps: list[Step] = []
    described = set[Any]()
    for each in lineage(service):
        first, last = first_version(each), code_version(each)
        rises = [_Rise(last, last + 1, is_later=True)]
        if active < first:
            rises.append(_Rise(code_version(lineage(each)[-2]), first))
        if max(active, first) < last:
            rises.append(_Rise(max(active, first), last))
        for method, takes_service in (upgrades_of(each, 0, first) | upgrades_of(each, 0, last)).items():
            own = [rise for rise in rises if method in upgrades_of(each, rise.old, rise.new)]
            if method in described and all(rise.is_later for rise in own):  # it is inherited from the previous class
                continue
            described.add(method)
            earlier = {step.checksum for step in steps} if takes_service else ()  # a copy of the module leaves them in both classes
            steps += (replace(step, is_once=False) if step.checksum in earlier else step for step in _of_method(each, method, own))
    return steps


def _of_method(service: Any, method: Any, rises: list[_Rise]) -> Iterator[Step]:
    function = unwrap(method)
    if not isfunction(function):
        yield _step(ast.Expr(ast.Call(ast.Name(type(function).__name__))), (), rises)
    elif is_users(function) and not hasattr(method, "__stretto_mark__"):
        yield from _Upgrade(service, function).steps(body_of(function), (), rises)


class _Upgrade:
    def __init__(self, service: Any, function: FunctionType) -> None:
        self._service, self._function = service, function
        self._self, self._old = (*function.__code__.co_varnames[: function.__code__.co_argcount], "", "")[:2]
        nodes = (node for statement in body_of(function) for node in ast.walk(statement))
        if any(isinstance(node, ast.Name) and node.id == self._old and isinstance(node.ctx, ast.Store) for node in nodes):
            self._old = ""

    def steps(self, body: list[ast.stmt], around: tuple[str, ...], rises: list[_Rise]) -> Iterator[Step]:
        """`around`: the heads of the enclosing statements. `rises`: those that reach the first statement."""
        for statement in body:
            match statement:
                case ast.If(test, then, other) if self._is_version_test(test):
                    passing = [rise for rise in rises if self._holds(test, rise)]
                    failing = [rise for rise in rises if rise not in passing]
                    yield from self.steps(then, around, passing)
                    yield from self.steps(other, around, failing)
                    rises = [*(() if _leaves(then) else passing), *(() if _leaves(other) else failing)]
                case ast.If(ast.BoolOp(ast.And(), [first, *rest]), then, []) if self._is_version_test(first):
                    inner = ast.If(ast.BoolOp(ast.And(), rest) if rest[1:] else rest[0], then)
                    yield from self.steps([inner], around, [rise for rise in rises if self._holds(first, rise)])
                case ast.If() | ast.For() | ast.While() | ast.With():
                    head = ast.unparse(ast.fix_missing_locations(statement)).partition("\n")[0]
                    yield from self.steps(statement.body, (*around, head), rises)
                    yield from self.steps(getattr(statement, "orelse", []), (*around, head, "else:"), rises)
                case ast.Expr(ast.Call(ast.Attribute(owner, "upgrade"), [*_, ast.Name(self._old)])) if base := self._base(owner):
                    yield from self._of_base(base, rises)
                case ast.Pass() | ast.Return(None) | ast.Raise() | ast.Continue() | ast.Break():
                    pass
                case _:
                    yield _step(statement, around, rises)

    def _of_base(self, base: Any, rises: list[_Rise]) -> Iterator[Step]:
        """A combined class calls an `upgrade` that takes the old service only when that part's `previous` is replaced."""
        for method, takes_service in upgrades_of(base, 0, code_version(self._service)).items():
            if method is base.upgrade or not takes_service:
                yield from _of_method(self._service, method, rises)
            elif own := [rise for rise in rises if method in upgrades_of(base, rise.old, rise.new)]:
                yield from _of_method(self._service, method, own)

    def _base(self, owner: ast.expr) -> Any:
        """The class whose `upgrade` is called on `super()` or on a name; None if that is no base class."""
        bases = [base for base in self._service.__mro__ if "upgrade" in vars(base)]
        own = next((index for index, base in enumerate(bases) if unwrap(base.upgrade) is self._function), len(bases))
        later = bases[own + 1 :]
        match owner:
            case ast.Call(ast.Name("super")) if later and is_service_class(later[0]):
                return later[0]
            case ast.Name(name):
                base: Any = self._function.__globals__.get(name)
                return base if is_service_class(base) and any(base.upgrade is each.upgrade for each in later) else None
        return None

    def _number(self, node: ast.AST, rise: _Rise) -> int | None:
        """The value of a name for a version, or of a global integer."""
        match node:
            case ast.Name(self._old):
                return rise.old
            case ast.Attribute(ast.Name(self._self), "version"):
                return rise.new
            case ast.Name(name) if name not in self._function.__code__.co_varnames:
                return value if type(value := self._function.__globals__.get(name)) is int else None
        return None

    def _is_version_test(self, test: ast.expr) -> bool:
        names = any(self._number(node, _Rise(1, 2)) != self._number(node, _Rise(2, 3)) for node in ast.walk(test))
        return names and self._holds(test, _Rise(1, 2)) is not None

    def _holds(self, test: ast.expr, rise: _Rise) -> bool | None:
        """None if that depends on more than numbers."""
        number = self._number

        class Substitution(ast.NodeTransformer):
            def visit(self, node: ast.AST) -> Any:
                return self.generic_visit(node) if (value := number(node, rise)) is None else ast.Constant(value)

        tree = ast.Expression(Substitution().visit(deepcopy(test)))
        if not all(isinstance(node, _TEST_NODES) for node in ast.walk(tree) if isinstance(node, ast.expr)):
            return None
        try:
            return bool(eval(compile(ast.fix_missing_locations(tree), "<upgrade>", "eval"), {}))
        except TypeError, ArithmeticError:
            return None


def _leaves(block: list[ast.stmt]) -> bool:
    return bool(block) and isinstance(block[-1], ast.Return | ast.Raise | ast.Continue | ast.Break)


def _step(statement: ast.stmt, around: tuple[str, ...], rises: list[_Rise]) -> Step:
    return Step(
        checksum=crc32(ascii((*around, ast.unparse(statement))).encode()),
        text=ast.unparse(_WithoutStrings().visit(deepcopy(statement))).partition("\n")[0][:_TEXT_LENGTH],
        runs=any(not rise.is_later for rise in rises),
        is_once=not any(rise.is_later for rise in rises),
        may_write=not _only_names_a_value(statement),
    )


def _only_names_a_value(statement: ast.stmt) -> bool:
    match statement:
        case ast.Assign([ast.Name()], value) | ast.AnnAssign(ast.Name(), _, ast.expr() as value):
            return not any(isinstance(node, ast.Call) for node in ast.walk(value))
    return isinstance(statement, ast.Import | ast.ImportFrom)


class _WithoutStrings(ast.NodeTransformer):
    def visit(self, node: ast.AST) -> Any:
        is_string = isinstance(node, ast.Constant) and isinstance(node.value, str | bytes)
        return ast.Constant(...) if is_string or isinstance(node, ast.JoinedStr | ast.TemplateStr) else self.generic_visit(node)
