"""The `stretto.core.history_rules.HistoryRules` for the records of the shared core."""

from collections.abc import Iterable, Iterator

import msgspec
from msgspec.structs import replace

from stretto.core.history_rules import LargeChange, StateFormat
from stretto.core.node import Message
from stretto.core.state_machine import FAILURE
from stretto.replication.messages import CONFIGURATION, Configuration, Effect, Request, StoredChunk
from stretto.replication.records import Executed, Outcome, effect_in, request_of
lazy from stretto.core.results import is_reference
lazy from stretto.replication.rsm.checkpoint import Heads
lazy from stretto.replication.rsm.config_entries import configuration_in

DROPPED = b""
"""Stands for the result of a call that has neither changed anything nor failed."""

_UNSTORED = (0,)
"""The conversion of a state that only the service's `__init__` knows. With the next checkpoint, a rewind does without that code."""

_LARGE_BYTES, _LARGE_FACTOR = 2_048, 20
"""A change is large from this size on, if the changes of its entry exceed the request by this factor."""

_decode_changes = msgspec.msgpack.Decoder(list[list[msgspec.Raw]]).decode


def conversion_of(configuration: Configuration, attempted: int = 0) -> tuple[int, ...]:
    """See `StateFormat`. A failed upgrade counts too: corrected code would succeed if it replayed the entry."""
    return max(configuration.version, attempted), configuration.version, configuration.schema, configuration.number_floor


class _Rules:
    def format_of(self, records: Iterable[Message]) -> StateFormat | None:
        heads = Heads()
        for record in records:
            if isinstance(record, StoredChunk) and (head := heads.add(record)):
                return StateFormat(head.configuration.cluster_version, conversion_of(head.configuration, head.attempted))
            if isinstance(record, Request):
                first = configuration_in(record) if record.session == CONFIGURATION else None
                return None if first is None else StateFormat(first.cluster_version, _UNSTORED if first.code else conversion_of(first))
        return None

    def has_effect(self, record: Message) -> bool:
        return effect_in(record) is not None

    def is_outvoted(self, record: Message) -> bool:
        return type(record) is Outcome and bool(record.is_outvoted)

    def abridged(self, record: Message, *, keeps_effect: bool) -> Message:
        if type(record) is Executed:
            if record.effect is None or not keeps_effect:
                return request_of(record)
            if len(record.operations) > 1 or not record.effect.changes:
                return replace(record, effect=_without_reads(record.effect))
        elif type(record) is Outcome and (record.large_results or record.query_results):
            return replace(record, large_results=(), query_results=())
        return record

    def large_changes(self, records: Iterable[Message]) -> Iterator[LargeChange]:
        for record in records:
            if type(record) is not Executed or record.effect is None:
                continue
            changes, calls = record.effect.changes, len(record.operations)
            if len(changes) >= _LARGE_BYTES * calls and len(changes) > _LARGE_FACTOR * (request_bytes := sum(map(len, record.operations))):
                for name, *_, value in _decode_changes(changes):
                    if len(value) >= _LARGE_BYTES:
                        yield LargeChange(msgspec.msgpack.decode(name), len(value), request_bytes // calls)


def _without_reads(effect: Effect) -> Effect:
    """Drop the results of the calls that have neither changed anything nor failed. Any call may have published the events."""
    if effect.events or (effect.changes and all(effect.counts)):
        return effect
    whole = dict(effect.large)

    def has_failed(result: bytes) -> bool:
        return (whole.get(result, b"") if is_reference(result) else result).startswith(FAILURE)

    counts = effect.counts or (0,) * len(effect.results)
    results = tuple(result if count or has_failed(result) else DROPPED for result, count in zip(effect.results, counts, strict=True))
    return replace(effect, results=results, large=tuple(pair for pair in effect.large if pair[0] in results))


HISTORY_RULES = _Rules()
