"""The edit check: finds the calls that a start has executed with other code than before, or on another platform.

A start executes only the entries that have no effect, as in a log of release 0.9. Their results are the same, or the replay check would
stop the replica, but their writes may differ unless a stored write digest confirms them. The host then refuses the start; see
`stretto.runtime.server.code_warnings`.
"""

from collections.abc import Collection
from typing import Any

from stretto.core.cluster_version import Since
from stretto.core.node import Message
from stretto.core.state_machine import name_in
from stretto.core.user_code import code_name
from stretto.core.write_digest import writes_in
from stretto.replication.messages import Request, StoredChunk
from stretto.replication.part import Part, Shared
from stretto.replication.records import EventHistory, Outcome, effect_in
from stretto.replication.rsm.schema import is_edited


class EditCheck(Part):
    """The part that stores the code's fingerprint with the log; see `stretto.core.user_code.EditRisks`."""

    def __init__(self, shared: Shared) -> None:
        super().__init__(shared)
        self._code = self.state.user_code
        self.fingerprint = "" if self._code is None else self._code.fingerprint
        self.was_stopped_cleanly = False
        self._has_begun = False
        self._first_view_after = 0  # the end of the log when this start first began a view
        self.stored_fingerprint = ""  # the last fingerprint that this start found on the disk; release 0.3 stores none
        self._platform = "" if self._code is None else self._code.platform
        self._stored_platform = ""  # release 0.4 stores none
        self._was_strict = False  # see `Outcome.is_strict`
        self._replayed: dict[str, int] = {}  # the operations that no checkpoint or write digest covers, each with its last position
        self.code = code_name(self.fingerprint, self._platform)
        self.outvoted_code = ""

    def edited_methods(self) -> list[str]:
        return sorted(self._replayed) if self.change() else []

    def change(self) -> str:
        changes = [] if self.stored_fingerprint in ("", self.fingerprint) else ["edited code"]
        if self._stored_platform not in ("", self._platform):
            changes.append(f"{self._platform} (previously {self._stored_platform})")
        return " under ".join(changes)

    def blame(self, codes: Collection[str], position: int = 0) -> str:
        """Set and return `outvoted_code`. `codes`: those of the majority, if they are known; `position`: where the difference begins.

        If we have just changed to their code, we may have executed a call on the other side of the edit than they have. A repair heals
        that. But all have executed the calls since our first view with the present code.
        """
        previous = code_name(self.stored_fingerprint, self._stored_platform)
        may_precede_edit = self.change() and (not self._has_begun or position <= self._first_view_after)
        self.outvoted_code = previous if may_precede_edit and set(codes) == {self.code} else self.code
        return self.outvoted_code

    def outcome(self, history: EventHistory | None = None) -> Outcome:
        """The record of the committed outcome, with the code that executes the log. With a `history`, it follows a final checkpoint."""
        digest = self.state.outcome_at(self.state.committed)
        is_undrained = history is not None and self.state.committed < self.state.log.last
        return Outcome(digest, history, self.fingerprint, self._platform, is_undrained=is_undrained, is_strict=self._is_strict())

    def _is_strict(self) -> bool:
        """Only code that has come from before release 0.9 with its clock, and is unedited since, keeps the excuse."""
        if self._code is None:
            return False
        is_changed = self.stored_fingerprint != self.fingerprint if self.stored_fingerprint else self._code.accepts_edit
        return self._was_strict or is_changed or not self._code.clock_warnings()

    def switch_upgrades(self) -> bool:
        code, version = self._code, self.state.configuration.version
        return code is not None and self.state.is_applier and code.version_at_switch(version, durable=self.port.durable) > version

    def conversion_bytes(self) -> int:
        state = self.state
        converts = self.switch_upgrades() or (state.is_applier and is_edited(state.configuration, state.machine))
        return max(1, state.estimate_checkpoint_bytes()) if converts else 0

    def container_warning(self) -> str:
        return "" if self._code is None else self._code.container_warning(self.state.loaded_layout)

    def unsafe_fields(self) -> list[str]:
        return list(self.state.added_fields) if self.state.configuration.cluster_version < Since.SCHEMA else []

    def _methods_in(self, request: Request) -> frozenset[str]:
        if self._code is None:
            return frozenset()
        return self._code.editable_operations(self.state.configuration.version).intersection(map(name_in, request.operations))

    def replay(self, record: Message) -> None:
        if isinstance(record, Request) and effect_in(record) is None and self.state.results_at(self.state.log.last):
            for name in self._methods_in(record):
                self._replayed[name] = self.state.log.last
            self.was_stopped_cleanly = False
        elif isinstance(record, StoredChunk):
            self._replayed.clear()
        elif isinstance(record, Outcome):
            committed = self.state.committed
            if writes_in(record.digest) is not None and writes_in(record.digest) == self.state.write_digest_at(committed):
                self._replayed = {name: position for name, position in self._replayed.items() if position > committed}
            if record.fingerprint:
                self.stored_fingerprint, self._stored_platform = record.fingerprint, record.platform
                self.was_stopped_cleanly = record.history is not None and not record.is_undrained
                self._was_strict = record.is_strict

    def enter_view(self) -> None:
        """See `Part`. A cluster that begins empty has no data from an earlier release."""
        if not (self.stored_fingerprint or self.group.epoch or self.group.view or self.state.log.last):
            self._was_strict = True

    def begin_view(self) -> None:
        """See `Part`. Store the fingerprint before the first call. A start that never serves leaves the old one."""
        stored = self.stored_fingerprint, self._stored_platform
        if self.port.durable and not self._has_begun and stored != (self.fingerprint, self._platform):
            self.port.persist(self.outcome())
        if not self._has_begun:
            self._has_begun, self._first_view_after = True, self.state.log.last
            if self._code is not None:
                self._code.label.fix(self.state.own_code)

    def metrics(self) -> dict[str, Any]:
        """See `Part`."""
        return {} if self._code is None else {"is_label_given": bool(self._code.label.given), "accepted": sorted(self._code.accepted)}
