"""The functions with which the scans begin, and those that a call leads to."""

import ast
import dataclasses
import sys
from collections.abc import Iterable, Iterator
from random import Random
from types import FunctionType, ModuleType
from typing import Any, get_origin

import msgspec

from stretto.services.callers import guards_of
from stretto.services.edits.clocks.scope import Scope, attribute_of, is_class, unwrapped
from stretto.services.edits.project import Project
from stretto.services.instance import ServiceInstance
from stretto.services.values.declared import records_in

_HOOKS = ("__init__", "upgrade", "restored")


def entry_points(instance: ServiceInstance, *, with_queries: bool) -> Iterator[tuple[str, Any]]:
    """The functions, with their names, that all replicas must execute alike."""
    service_class = type(instance.service)
    yield from ((name, attribute_of(service_class, name)) for name, each in instance.methods.items() if with_queries or not each.is_query)
    yield from ((name, vars(base).get(name)) for base in service_class.__mro__ for name in _HOOKS)
    yield from ((name, vars(base).get(name)) for base in service_class.__mro__ for name in guards_of(service_class))
    yield from ((timers.function.__name__, timers.function) for timers in instance.context.timers.values())


def is_in_project(project: Project, definition: Any) -> bool:
    """Whether a function, a class or a module belongs to the project."""
    if type(definition) is FunctionType:
        names = definition.__globals__
    else:
        module = sys.modules.get(definition.__module__) if is_class(definition) else definition
        names = vars(module) if type(module) is ModuleType else {}
    if not names.get("__file__"):
        return names.get("__name__") == "__main__"  # a notebook, whose cells are in `linecache`
    return project.has(names["__name__"], names["__file__"])


def stored_types(instance: ServiceInstance) -> list[Any]:
    """The types of the containers' contents."""
    return [container.state_type() for container in instance.containers.values()]


def record_fields(types: Iterable[Any]) -> dict[type, list[str]]:
    """The classes of the records within these types, each with the names of its fields."""
    records = (record for declared in types for record in records_in(msgspec.inspect.type_info(declared)))
    return {get_origin(record.cls) or record.cls: [field.name for field in record.fields] for record in records}


class RecordMethods:
    """The methods and properties of the records that a service stores, takes or returns.

    The scans do not know the types of variables, so they go by the name. A name that is a field of some record counts as that field.
    """

    def __init__(self, instance: ServiceInstance | None = None) -> None:
        types = [] if instance is None else stored_types(instance)
        for method in () if instance is None else instance.methods.values():
            types += (*method.parameters.values(), method.result_type)
        records = record_fields(types)
        fields = {name for names in records.values() for name in names}
        self._by_name: dict[str, list[tuple[Any, type]]] = {}
        for kind in records:
            for name in {name for base in kind.__mro__ for name in vars(base)} - fields:
                if type(unwrapped(member := attribute_of(kind, name))) is FunctionType:
                    self._by_name.setdefault(name, []).append((member, kind))

    def named(self, name: str) -> list[tuple[Any, type]]:
        """Those of this name, each with its record's class."""
        return self._by_name.get(name, [])

    def meant_by(self, scope: Scope, node: ast.AST) -> list[tuple[Any, type]]:
        """Those that a node may refer to, if it is an attribute of an unknown object."""
        return self.named(node.attr) if isinstance(node, ast.Attribute) and scope.resolve(node.value) is None else []


def is_generator_class(target: Any) -> bool:
    """Whether `target` is `Random` or `SystemRandom`."""
    return type(target) is type and issubclass(target, Random) and target.__module__ == "random"


def callees(target: Any, owner: Any, call: ast.Call | None = None) -> Iterator[tuple[str, Any, Any]]:
    """Yield what a call of `target` runs: a description unless that is the target itself, the function, and its owner."""
    if not is_class(target) or is_generator_class(target):
        yield "", target, owner
        return
    yield f"{target.__name__}.__post_init__", attribute_of(target, "__post_init__"), target
    arguments, keywords = ([], set()) if call is None else (call.args, {keyword.arg for keyword in call.keywords})
    if None not in keywords and not any(isinstance(argument, ast.Starred) for argument in arguments):
        for name, factory in _default_factories(target)[len(arguments) :]:
            if name not in keywords:
                yield f"the default_factory of {target.__name__}.{name}", factory, target


def _default_factories(kind: Any) -> list[tuple[str, Any]]:
    """The parameter name and default factory of each field of a record; empty for any other class."""
    if attribute_of(kind, "__pydantic_root_model__") is not None:
        return [(field.alias or name, field.default_factory) for name, field in kind.model_fields.items()]
    if issubclass(kind, msgspec.Struct):
        return [(field.name, field.default_factory) for field in msgspec.structs.fields(kind)]
    fields = dataclasses.fields(kind) if attribute_of(kind, "__dataclass_fields__") else ()
    return [(field.name, field.default_factory) for field in sorted(fields, key=lambda field: field.kw_only is True or not field.init)]
