"""Versions of a service: which methods and containers a version has, and what must be equal in the code of all replicas.

Replicas are replaced one by one, so two releases of a service run side by side. The *active* version is part of the replicated state, and
an entry of the log changes it on all replicas alike. Newer code behaves as the active version until then; replicas compare the *signature*
that their code gives for the active version.

A class that names an older one as `previous` leaves the earlier versions to it. Any other class implements all versions up to its own.
"""

from collections.abc import Callable
from typing import Any, Protocol

from msgspec import inspect

from stretto.services.values import expand
from stretto.services.values.declared import is_opaque

SINCE_MARK = "@"
"""Separates the name of a method from the first version that has it, in a call; no name contains it."""


class Versioned(Protocol):
    """A method or container that exists in the versions from `since` on and before `until`; None: all later ones."""

    @property
    def since(self) -> int: ...
    @property
    def until(self) -> int | None: ...


def has(version: int, thing: Versioned) -> bool:
    """Whether a version has this method or container."""
    return thing.since <= version and (thing.until is None or version < thing.until)


def code_version(service: Any) -> int:
    """The version of the code of this class: its `version` if that is an `int`, else 1. Raises TypeError if the number is below 1."""
    version = service.version
    if type(version) is not int:
        return 1
    if version < 1:
        raise TypeError(f"{service.__name__}.version: {version!r} is not a version; count from 1, or rename the constant")
    return version


def previous_of(service: Any) -> Any:
    """The `previous` of this class if that is a service class of a lower version, else None."""
    return service.previous if first_version(service) > 1 else None


def first_version(service: Any) -> int:
    """The lowest version that this class implements: that of the class, or base class, that names `previous`; 1 if none does."""
    owner = next((base for base in service.__mro__ if "previous" in vars(base)), None)
    if not is_service_class(owner) or not is_service_class(previous := vars(owner)["previous"]):
        return 1
    return code_version(owner) if code_version(previous) < code_version(owner) <= code_version(service) else 1


def is_service_class(value: Any) -> bool:
    """Whether a value is a subclass of `Service`."""
    return issubclass(type(value), type) and hasattr(value, "__stretto_methods__")


def lineage(service: Any) -> list[Any]:
    """This class and all those that it reaches through `previous`, the oldest first."""
    previous = previous_of(service)
    return [service] if previous is None else [*lineage(previous), service]


def upgrades_of(service: Any, old: int, new: int) -> dict[Callable[[Any, Any], None], bool]:
    """The `upgrade` methods that lead a class from version `old` to `new`, in order; a combined service has those of its parts.

    The value says whether the method takes the old service rather than its version. Such a method belongs to one `previous`, so it runs
    only when that class is replaced, even if later versions inherit it.
    """
    bases = [base for base in service.__mro__ if "upgrade" in vars(base)]
    owner = next(base for base in bases if first_version(base) == 1 or code_version(base) <= new)
    method = owner.upgrade
    if parts := getattr(method, "__stretto_parts__", ()):
        return dict(entry for part in parts for entry in upgrades_of(part, old, new).items())
    if previous_of(owner) is None or first_version(owner) < code_version(owner):
        return {method: False}
    return {method: True} if old < first_version(owner) else {}


def run_upgrades(service_class: Any, service: Any, old: Any, new: int) -> None:
    """Call the `upgrades_of` a class on `service`. `old` is the service that it replaces, or else the version that was active."""
    version = old if isinstance(old, int) else code_version(type(old))
    for method, takes_service in upgrades_of(service_class, version, new).items():
        method(service, old if takes_service else version)


def has_version_constant(service: Any) -> bool:
    """Whether the `version` of this class is an ordinary constant, such as "1.0", rather than a service version or a method."""
    version = service.version
    return not (type(version) is int or callable(version) or isinstance(version, property))


def check_inherited_version(service: Any) -> None:
    """Raise TypeError if a constant hides the version of a base class, whose code depends on `self.version`."""
    if not has_version_constant(service):
        return
    for base in service.__bases__:
        if hasattr(base, "__stretto_methods__") and code_version(base) > 1:
            raise TypeError(
                f"{service.__name__}.version = {service.version!r} hides version {base.version} of {base.__name__}; rename the constant"
            )


def check_versions(where: str, newest: int, since: Any, until: Any) -> None:
    """Raise TypeError, with a text that begins with `where`, unless `since` is a version up to `newest` and `until` is later, or None."""
    if type(since) is not int or not 1 <= since <= newest:
        raise TypeError(f"{where}: since={since!r} is no version of this class; its versions are 1 to {newest} (`version = {newest}`)")
    if until is not None and (type(until) is not int or until <= since):
        raise TypeError(f"{where}: until={until!r} is not a version after since={since}")


def tag_of(name: str, since: int) -> str:
    """Return a method's name in calls: the plain name if `since` is 1, else `name@since`."""
    return name if since == 1 else f"{name}{SINCE_MARK}{since}"


def since_of(tag: str) -> int:
    """The first version that has the method that a call names; 1 if the tag does not say."""
    since = tag.rpartition(SINCE_MARK)[2] if SINCE_MARK in tag else ""
    return int(since) if since.isascii() and since.isdigit() and len(since) < 10 else 1


def probe_tag(version: int) -> str:
    """The name in a *probe*: a call of no method, which fails with NotActive before this version, and is refused as unknown from it on."""
    return f"{SINCE_MARK}{version}"


def is_probe(tag: str) -> bool:
    """Whether this name in a call is a `probe_tag`."""
    return tag == probe_tag(since_of(tag))


def written(declared: Any) -> str:
    """A type as text that is equal only for types with one encoding: with the fields of structs and the members of enumerations."""
    return _written(inspect.type_info(declared), ())


def _written(info: Any, within: tuple[Any, ...]) -> str:
    info = expand(info)
    if isinstance(info, inspect.Metadata):
        return _written(info.type, within)
    name = type(info).__name__.removesuffix("Type").lower()
    if isinstance(info, inspect.EnumType):
        return f"{info.cls.__name__}({', '.join(repr(member.value) for member in info.cls)})"
    if hasattr(info, "fields"):
        if info.cls in within or is_opaque(info.cls):
            return str(info.cls.__name__)
        inner = (*within, info.cls)
        fields = [f"{field.encode_name}: {_written(field.type, inner)}{'' if field.required else ' = ...'}" for field in info.fields]
        tag = [f"tag={info.tag!r}"] if getattr(info, "tag", None) is not None else []
        return f"{info.cls.__name__}({', '.join([*tag, *fields])})"
    parts = []
    for field in info.__struct_fields__:
        value = getattr(info, field)
        if isinstance(value, inspect.Type):
            parts.append(_written(value, within))
        elif isinstance(value, tuple) and all(isinstance(item, inspect.Type) for item in value):
            parts += [_written(item, within) for item in value]
        elif value is not None:
            parts.append(f"{field}={value!r}")
    return f"{name}[{', '.join(parts)}]" if parts else name
