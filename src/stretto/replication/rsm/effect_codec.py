"""What a state needs to make the effects of executed entries, and to apply stored ones."""

from collections.abc import Callable, Sequence

from stretto.core.redo import Redo
from stretto.core.state_machine import FAILURE, Undo
from stretto.core.user_code import UserCode
from stretto.replication.messages import Configuration, EffectLayout
from stretto.replication.rsm.layout_check import LayoutCheck

MAX_LARGE_BYTES = 16 << 20
"""The bytes of large results after which an effect takes no further one. All those of one request may not fit the memory."""


def unfit_effect(failure: str) -> str:
    """Why a node stops that cannot apply the effect which a peer has sent."""
    return f"this code cannot hold what a call has stored at the other replicas, so start it with their code: {failure}"


class LargeResultsOfEntry:
    """Collects the large results of the entry that is being executed."""

    __slots__ = ("_size", "pairs")

    def __init__(self) -> None:
        self.pairs: list[tuple[bytes, bytes]] = []
        """Each reference with its result."""
        self._size = 0

    def add(self, reference: bytes, result: bytes) -> None:
        if self._size < MAX_LARGE_BYTES:
            self.pairs.append((reference, result))
            self._size += len(result)

    def take(self, undos: Sequence[Undo]) -> tuple[tuple[bytes, bytes], ...]:
        """Those that the effect stores. Clients can repeat a request that has changed nothing, so of that only the failures."""
        pairs, self.pairs, self._size = self.pairs, [], 0
        return tuple(pair for pair in pairs if undos or pair[1].startswith(FAILURE))


class EffectCodec:
    """Values load as those of a checkpoint do: as they are if this process encodes them alike, and otherwise with the checks for losses."""

    def __init__(self, redo: Redo, code: UserCode, configuration: Configuration) -> None:
        self.changes_of = redo.changes_of
        self.layout = EffectLayout(code.layout(configuration.version), code.encoding(configuration.version))
        """That of the effects which this process makes."""
        self._redo = redo
        self._code = code
        self._cluster_version = configuration.cluster_version
        self._check = LayoutCheck(code)
        self._applier: tuple[EffectLayout, Callable[[bytes], Undo]] | None = None  # for the layout of the last effect

    def apply(self, changes: bytes, layout: EffectLayout) -> Undo:
        """Make the changes that code with this layout has stored. Raises msgspec.DecodeError, such as LossyEdit, and changes nothing."""
        if self._applier is None or (layout is not self._applier[0] and layout != self._applier[0]):
            self._check.begin(layout.types, self._cluster_version)
            verbatim = self._code.encoded_alike(layout.encoding) if layout.encoding else ()
            self._applier = layout, self._redo.applier(verbatim, normalizes=bool(self._check.added_fields))
        if self._check.is_needed:
            self._check.check(self._redo.as_chunk(changes))
        return self._applier[1](changes)
