"""What the history of a data directory must know of a protocol's records. The runtime stores those without understanding them."""

from collections.abc import Iterable, Iterator
from typing import NamedTuple, Protocol

from stretto.core.node import Message


class StateFormat(NamedTuple):
    """How a state is stored."""

    cluster_version: int
    conversion: tuple[int, ...]
    """Equal for two states of a cluster, unless an upgrade, an edit of stored types or the end of a restore lies between them."""


class LargeChange(NamedTuple):
    """A stored value that is far larger than the request that has changed it."""

    container: str
    value_bytes: int
    request_bytes: int


class HistoryRules(Protocol):
    """Pure functions of records. Any thread may call them."""

    def format_of(self, records: Iterable[Message]) -> StateFormat | None:
        """The format of the state with which these records begin; None if they have none. Reads only their beginning."""

    def has_effect(self, record: Message) -> bool:
        """Whether the record is an entry with its effect."""

    def is_outvoted(self, record: Message) -> bool:
        """Whether the record says that a majority had other data."""

    def abridged(self, record: Message, *, keeps_effect: bool) -> Message:
        """The record without the results that only a restart needs, or without its whole effect."""

    def large_changes(self, records: Iterable[Message]) -> Iterator[LargeChange]:
        """Those in the effects of these records."""
