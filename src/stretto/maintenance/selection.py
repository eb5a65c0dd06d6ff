"""The container and the key that a user names for a story. Each code of the past may have had other containers, and other types of keys."""

from datetime import date, datetime
from typing import Annotated, Any, Literal, NamedTuple
from uuid import UUID

import msgspec

from stretto.core.data_reads import KeyArgument
from stretto.core.errors import ConfigurationError
from stretto.core.state_machine import encode
from stretto.services.browsing import first_fit
from stretto.services.edits.description import ENUM, Shape, decode_description
from stretto.services.reader import Reader, Sort

ALL = "*"

_KEY_TYPES: dict[str, Any] = {
    "bool": bool,
    "int": int,
    "str": str,
    "bytes": bytes,
    "uuid": UUID,
    "date": date,
    "datetime": Annotated[datetime, msgspec.Meta(tz=True)],
}


class Target(NamedTuple):
    """What is selected while one description is active."""

    container: str
    """Empty for all."""
    sort: Sort
    key: bytes = b""
    """The item's, as its changes have it; empty for all. The value of a cell is an item too."""

    @property
    def pattern(self) -> bytes:
        """Bytes that the encoding of each selected change has."""
        return encode(self.container) + self.key if self.container else b""


class Selection:
    """A container or `ALL`, and perhaps a key."""

    def __init__(self, container: str, key: KeyArgument | None) -> None:
        self._container, self._key = container, key
        self._targets: dict[bytes, Target | None] = {b"": None}
        self._fault = (
            "these calls have no stored changes to search: only those of your own service have them, from cluster version 9 on;"
            " leave out the container"
        )

    def target_in(self, description: bytes) -> Target | None:
        """None without a description, or if its code has no such container or key."""
        if description not in self._targets:
            try:
                self._targets[description] = self._resolve(Reader(decode_description(description)))
            except ConfigurationError as error:
                self._targets[description], self._fault = None, error.reason
        return self._targets[description]

    def may_be_item(self, target: Target | None) -> bool:
        """Whether a value has to be followed through calls that are not listed."""
        return self._key is not None or (target is not None and target.sort is Sort.CELL)

    def check(self) -> None:
        """Raise ConfigurationError unless some description so far has had a target. An empty story would hide a wrong name."""
        if not any(self._targets.values()):
            raise ConfigurationError(self._fault)

    def _resolve(self, reader: Reader) -> Target:
        name, argument = self._container, self._key
        if name == ALL and argument is None:
            return Target("", Sort.OTHER)
        if name not in reader.containers:
            raise ConfigurationError(f"there is no container {name!r}; the service has {', '.join(reader.containers) or 'none'}")
        sort, key_shape, value_shape = reader.containers[name]
        if argument is None:
            return Target(name, sort, encode(None) if sort is Sort.CELL else b"")
        if sort not in (Sort.MAP, Sort.SET):
            kind = reader.description.containers[name].kind
            raise ConfigurationError(f"{name} is a {kind}, whose items have no lasting keys; leave the key out")
        shape = key_shape or value_shape
        if (key := first_fit(argument, msgspec.msgpack.Decoder(_type_of(shape)).decode)) is None:
            raise ConfigurationError(f"{argument.text!r} is not a key of type {_name_of(shape)}, which {name} has")
        return Target(name, sort, encode(key))


def _type_of(key: Shape) -> Any:
    if key.kind == ENUM:
        return int if key.traits.get("flag") else Literal[*key.members.values()]
    parts: Any = [*map(_type_of, key.parts)]
    if key.kind == "vartuple":
        parts.append(...)
    return tuple[*parts] if parts else _KEY_TYPES.get(key.kind, Any)


def _name_of(key: Shape) -> str:
    if key.kind == ENUM:
        return f"{key.name} ({', '.join(map(repr, key.members.values()))})"
    names = [*map(_name_of, key.parts), *(["..."] if key.kind == "vartuple" else [])]
    return f"tuple[{', '.join(names)}]" if names else key.kind
