"""The growth check: a start or a restore whose stored defaults would not fit in memory is refused, before it changes any data.

An added field enlarges every old record, some while the checkpoint is loaded, and the rest at the normalization. That is committed before
it is executed, so a replica that ran out of memory there would do so at each later start, also with the previous code.
"""

from collections.abc import Callable

from stretto.core.node import Message
from stretto.core.user_code import LossyEdit
from stretto.replication.messages import StoredChunk
from stretto.replication.part import Part, Shared
from stretto.replication.rsm.number_floor import PENDING, before_floor
from stretto.replication.rsm.schema import bytes_missing_to_normalize, has_edited_records, needs_normalization


class GrowthCheck(Part):
    """`measure_spare()` returns the spare memory in bytes. The host's budget is of no use here: it is updated only between bursts."""

    def __init__(self, shared: Shared, measure_spare: Callable[[], int]) -> None:
        super().__init__(shared)
        self._measure_spare = measure_spare

    def replay(self, record: Message) -> None:
        """See `Part`. Raises LossyEdit if records with added fields have used up the spare memory."""
        if isinstance(record, StoredChunk) and self.state.added_fields and self._measure_spare() < 0:
            raise LossyEdit(self._refusal("more memory than the limit leaves"))

    def after_replay(self) -> None:
        """Raise LossyEdit if the normalization that follows an edit would not fit."""
        if has_edited_records(self.state.configuration, self.state.machine) and (missing := self._missing()):
            raise LossyEdit(self._refusal(missing))

    def enter_view(self) -> None:
        """See `Part`. Stop if the normalization that follows a restore would not fit. A start with a higher limit finishes the restore."""
        present, machine = self.state.configuration, self.state.machine
        is_due = present.number_floor == PENDING and needs_normalization(present.schema, before_floor(present, machine).schema)
        if is_due and (missing := self._missing()):
            self.port.stop(f"the restore stores the defaults that the backup's records lack, which needs {missing}; raise the limit")

    def _missing(self) -> str:
        """The memory that the normalization lacks, for a message; empty if it fits."""
        missing = bytes_missing_to_normalize(self.state.machine, self._measure_spare())
        return f"{missing / 1e6:.1f} MB more memory than the limit leaves" if missing else ""

    def _refusal(self, missing: str) -> str:
        fields = ", ".join(self.state.added_fields) or "the added fields"
        return f"storing {fields} in the old records needs {missing}. The data is intact; raise the limit, or undo the edit and delete data"
