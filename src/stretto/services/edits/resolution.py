"""What becomes of a writer's values when a reader decodes them with another type. Avro calls this schema resolution.

A list of harmful changes is never complete. So this module lists the harmless ones, and names every other difference.
"""

from collections.abc import Iterator, Mapping, Sequence
from enum import Enum, auto
from typing import NamedTuple

from stretto.services.edits.description import ANY, ENUM, NONE, RECORD, SECRET, UNION, Description, Field, IfAbsent, Record, Scalar, Shape

_LISTS = ("list", "vartuple")

_READ_AS = {
    "int": ("decimal",),
    "str": (SECRET,),
    "bytes": ("bytearray",),
    "bytearray": ("bytes",),
    "list": _LISTS,
    "vartuple": _LISTS,
    "tuple": _LISTS,
    "dict": ("frozendict",),
    "frozendict": ("dict",),
}
"""By kind, the other kinds that keep all its values."""

_PLAIN = (NONE, "bool", "int", "float", "str", "bytes", ANY, UNION, "dict", "frozendict", "tuple", *_LISTS)
"""The kinds whose values `Any` keeps."""

_LOWER_BOUNDS, _UPPER_BOUNDS = ("gt", "ge", "min_length"), ("lt", "le", "max_length")
_UNDECLARED = {"model": "model_fields_set", "extra": "model_extra"}
"""By trait, what a model encodes beside its fields."""


class Effect(Enum):
    """What a difference does to a value."""

    FAILS = auto()
    """It is refused."""
    UNKNOWN = auto()
    """It is refused only if it is among those that the writer's type has beyond the reader's."""
    MISREAD = auto()
    """It silently becomes another value."""
    RETYPED = auto()
    """It is refused, or becomes a value of another kind."""
    DROPPED = auto()
    """It loses a field."""
    FILLED = auto()
    """It gains a field, with a constant default."""
    VARYING = auto()
    """It gains a field whose default differs between processes."""
    UNFIT = auto()
    """It gains a field whose default cannot be decoded again."""


_IF_ABSENT = {
    IfAbsent.FAILS: (Effect.FAILS, ", and has no default"),
    IfAbsent.STAYS_ABSENT: (Effect.FILLED, ""),
    IfAbsent.DEFAULT: (Effect.FILLED, ""),
    IfAbsent.VARYING_DEFAULT: (Effect.VARYING, ", and its default_factory is not known to give equal values"),
    IfAbsent.UNFIT_DEFAULT: (Effect.UNFIT, ", and its default does not fit its type"),
}


class Difference(NamedTuple):
    effect: Effect
    text: str
    records: tuple[int, int] | None = None
    """If only one side has a field, the indices of the writer's record and of the reader's."""


class Resolution:
    """Compares a writer's types with a reader's. `is_backward`: the writer has the new code. The texts always go from old to new."""

    def __init__(self, writer: Description, reader: Description, *, is_backward: bool = False) -> None:
        self._writer, self._reader, self._is_backward = writer, reader, is_backward
        self._only_written, self._only_read = ("new", "gone") if is_backward else ("gone", "new")
        self._seen: set[tuple[int, int]] = set()  # ends the recursion of a type that contains itself

    def of(self, written: Shape, read: Shape, where: str, union: Sequence[Shape] = ()) -> Iterator[Difference]:
        """`where` names the holder of the values. `union`: the members of the writer's union, if this is one of them."""
        members = read.parts if read.kind == UNION else (read,)
        if written.kind == UNION:
            for member in written.parts:
                yield from self.of(member, read, where, written.parts)
        elif read.kind == ANY and _is_plain(written):
            pass
        elif written.kind == ENUM:
            yield from self._of_enum(written, members, where)
        elif written.kind == RECORD and (records := [member for member in members if member.kind == RECORD]):
            yield from self._of_record(written, records, where, union)
        elif counterpart := _counterpart(written, members):
            yield from self._of_parts(written, counterpart, where)
        elif self._is_backward and written.kind == SECRET:  # it travels as text, which the old code has always shown
            yield from self.of(Shape("str"), read, where)
        elif written.kind == NONE:
            yield Difference(Effect.FAILS, f"{where}: None is {self._only_written}")
        else:
            is_rounded = written.kind == "int" and any(member.kind == "float" for member in members)
            yield self._change(Effect.MISREAD if is_rounded else Effect.RETYPED, where, _name(written), _name(read))

    def _change(self, effect: Effect, where: str, written: str, read: str) -> Difference:
        old, new = (read, written) if self._is_backward else (written, read)
        return Difference(effect, f"{where}: {old} becomes {new}")

    def _of_parts(self, written: Shape, read: Shape, where: str) -> Iterator[Difference]:
        for name, limit in read.traits.items():
            if not _implies(name, given := written.traits.get(name), limit):
                yield self._change(Effect.UNKNOWN, where, f"{name}={given!r}", f"{name}={limit!r}")
        parts = read.parts * len(written.parts) if read.kind in _LISTS else read.parts
        if len(parts) != len(written.parts):
            yield self._change(Effect.FAILS, where, _name(written), _name(read))
            return
        for pair in zip(written.parts, parts, strict=True):
            yield from self.of(*pair, where)

    # Enums and literals

    def _of_enum(self, written: Shape, members: Sequence[Shape], where: str) -> Iterator[Difference]:
        enums, label = [member for member in members if member.kind == ENUM], written.name or where
        kinds = {member.kind for member in members if not member.traits}
        if ANY in kinds:  # a plain enum's members would become their values
            yield self._change(Effect.RETYPED, where, _name(written), ANY)
            return
        given, known = _names_by_value(written), _names_by_value(*enums)
        traits = {name for member in enums for name in member.traits}
        is_replaced = not known or not known.keys() <= given.keys()
        effect = Effect.MISREAD if "open" in traits else Effect.FAILS if is_replaced else Effect.UNKNOWN
        for value in given:
            if value not in known and _kind_of(value) not in kinds:
                yield Difference(effect, f"{label}: the value {value!r} is {self._only_written}")
        if "flag" in written.traits and not written.traits.keys() <= traits and "int" not in kinds:
            yield self._change(Effect.FAILS, where, f"the flag {label}", "a type without its combinations")
        if written.name:
            names = _names_by_value(*(member for member in enums if member.name))
            for value in given:
                if value in names and {*given[value]}.isdisjoint(names[value]):
                    yield self._renaming(label, given[value][0], names[value][0])

    def _renaming(self, owner: str, written: str, read: str) -> Difference:
        """Another name for one value or position. No rule can tell that from a member or field that has replaced another."""
        old, new = (read, written) if self._is_backward else (written, read)
        return Difference(Effect.MISREAD, f"{owner}.{new} takes the place of {old}")

    # Records

    def _of_record(self, written: Shape, records: list[Shape], where: str, union: Sequence[Shape]) -> Iterator[Difference]:
        written_names, read_names = {each.name for each in union if each.kind == RECORD}, {each.name for each in records}
        is_choice = len(records) > 1 or len(written_names) > 1
        if (read := self._chosen(written, records) if is_choice else records[0]) is None:
            yield Difference(Effect.UNKNOWN, f"{where}: {written.name} is {self._only_written}")
        elif read.name != written.name and (written.name in read_names or read.name in written_names):  # else the class is only renamed
            yield Difference(Effect.MISREAD, f"{where}: {written.name} would be read as {read.name}")
        elif (pair := (written.record, read.record)) not in self._seen:
            self._seen.add(pair)
            given, wanted = self._writer.records[written.record], self._reader.records[read.record]
            if "opaque" in given.traits and "opaque" in wanted.traits:
                return
            owner = written.name if self._is_backward else read.name
            yield from self._of_traits(given, wanted, owner, pair)
            if given.traits.get("array_like") == wanted.traits.get("array_like"):
                yield from self._of_fields(given, wanted, owner, pair)

    def _chosen(self, written: Shape, records: list[Shape]) -> Shape | None:
        """The member of a union that decoding takes: by its tag, or the model with the most similar fields that may fit."""
        given, listed = self._writer.records[written.record], self._reader.records
        fitting = [each for each in records if _may_take(given, listed[each.record])]
        return min(
            fitting or [each for each in records if each.name == written.name],
            key=lambda each: (len(given.by_key().keys() ^ listed[each.record].by_key().keys()), each.name),
            default=None,
        )

    def _of_traits(self, given: Record, wanted: Record, owner: str, pair: tuple[int, int]) -> Iterator[Difference]:
        for name in sorted(given.traits.keys() | wanted.traits.keys()):
            written, read = given.traits.get(name), wanted.traits.get(name)
            if written == read or name in ("omit_defaults", "forbid_unknown_fields"):  # these two matter only if the fields differ
                continue
            if name == "validation":
                if read:
                    yield Difference(Effect.UNKNOWN, f"{owner} has another __post_init__ or validator")
            elif name in _UNDECLARED:
                if written:
                    yield self._surplus(f"{owner}.{_UNDECLARED[name]}", wanted, pair)
            else:
                yield self._change(Effect.RETYPED, owner, f"{name}={written!r}", f"{name}={read!r}")

    def _surplus(self, where: str, wanted: Record, pair: tuple[int, int]) -> Difference:
        effect = Effect.FAILS if "forbid_unknown_fields" in wanted.traits else Effect.DROPPED
        return Difference(effect, f"{where} is {self._only_written}", pair)

    def _of_fields(self, given: Record, wanted: Record, owner: str, pair: tuple[int, int]) -> Iterator[Difference]:
        written, read = given.by_key(), wanted.by_key()
        for key, field in written.items():
            where = f"{owner}.{field.name}"
            if (other := read.get(key)) is None:
                yield self._surplus(where, wanted, pair)
                continue
            keeps_stored_name = isinstance(key, str) or (field.alias or field.name) == (other.alias or other.name)
            if field.name != other.name and (not keeps_stored_name or _has_moved(field, other, given, wanted)):
                yield self._renaming(owner, field.name, other.name)
            yield from self.of(field.shape, other.shape, where)
            if _may_be_omitted(field, given) and (field.if_absent, field.default_checksum) != (other.if_absent, other.default_checksum):
                effect = {IfAbsent.FAILS: Effect.FAILS, IfAbsent.VARYING_DEFAULT: Effect.VARYING}.get(other.if_absent, Effect.MISREAD)
                yield Difference(effect, f"{where} may be omitted, and its default changes")
        for key, field in read.items():
            if key not in written:
                effect, reason = _IF_ABSENT[field.if_absent]
                yield Difference(effect, f"{owner}.{field.name} is {self._only_read}{'' if self._is_backward else reason}", pair)


def _is_plain(shape: Shape) -> bool:
    return not shape.name if shape.kind == ENUM else shape.kind in _PLAIN and all(map(_is_plain, shape.parts))


def _counterpart(written: Shape, members: Sequence[Shape]) -> Shape | None:
    kinds = written.kind, *_READ_AS.get(written.kind, ())
    if written.kind == "int" and {member.kind for member in members} & {"float", ENUM}:  # decoding prefers these to a Decimal
        kinds = ("int",)
    return next((member for kind in kinds for member in members if member.kind == kind), None)


def _implies(name: str, given: Scalar, limit: Scalar) -> bool:
    """Whether all values that meet one constraint meet another."""
    if isinstance(given, int | float) and isinstance(limit, int | float) and name in (*_LOWER_BOUNDS, *_UPPER_BOUNDS):
        return given >= limit if name in _LOWER_BOUNDS else given <= limit
    return given == limit


def _kind_of(value: Scalar) -> str:
    return NONE if value is None else type(value).__name__


def _names_by_value(*enums: Shape) -> Mapping[Scalar, list[str]]:
    names: dict[Scalar, list[str]] = {}
    for enum in enums:
        for name, value in enum.members.items():
            names.setdefault(value, []).append(name)
    return names


def _has_moved(field: Field, other: Field, given: Record, wanted: Record) -> bool:
    """Whether one of two names for a key belongs to another key on the other side. Otherwise a struct has only renamed its field."""
    return any(each.name == field.name for each in wanted.fields) or any(each.name == other.name for each in given.fields)


def _may_be_omitted(field: Field, record: Record) -> bool:
    return field.if_absent is IfAbsent.STAYS_ABSENT or (field.if_absent is not IfAbsent.FAILS and "omit_defaults" in record.traits)


def _may_take(given: Record, wanted: Record) -> bool:
    if "model" not in wanted.traits:
        return given.traits.get("tag") == wanted.traits.get("tag")
    written = given.by_key()
    for field in wanted.fields:
        if field.key not in written and field.if_absent is IfAbsent.FAILS:
            return False
        tags = {*written[field.key].shape.members.values()} if field.key in written else set()
        if tags and field.shape.members and tags.isdisjoint(field.shape.members.values()):
            return False
    return True


def _name(shape: Shape) -> str:
    if shape.kind == UNION:
        return " | ".join(map(_name, shape.parts))
    if shape.kind in (RECORD, ENUM):
        return shape.name or "Literal"
    return shape.kind + (f"[{', '.join(map(_name, shape.parts))}]" if shape.parts else "")
