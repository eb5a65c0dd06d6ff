"""The replay check: a replica that starts must get the results that it got before.

A start executes the log after the checkpoint again. Changed code may give other results, or lack a
method, and so lose acknowledged calls. If all replicas have that code, they agree with each other.
Only the outcome digests on their disks show the difference.

A replay that stores other data is refused too, unless the operator accepts that. No fingerprint
covers libraries and data files, so this holds for unedited code as well. The exception is data from
before release 0.9, which let code store a clock or randomness. No replay could repeat such values, and
the cluster must return from a power failure by itself. That excuse ends with the first edit.
"""

from collections.abc import Iterable

from stretto.core.config import Limits
from stretto.core.node import Message
from stretto.core.state_machine import LegacyMachine, name_in
from stretto.core.write_digest import results_in, writes_in
from stretto.replication.records import Outcome
from stretto.replication.rsm.state import ReplicatedState


class ReplayCheck:
    """Compares a state that is being replayed with the persisted outcomes."""

    def __init__(self, state: ReplicatedState) -> None:
        self._state = state
        self._other_results = self._other_writes = ""  # the objections
        self._equal_results = self._equal_writes = 0  # the last position at which each was equal
        self._fingerprint = self._platform = ""  # of the code that has executed the log, if they are stored
        self._is_strict = False

    @property
    def objection(self) -> str:
        """Why the replica must not go on; else empty."""
        return self._other_results or self._other_writes

    def compare(self, record: Outcome) -> None:
        """Take the next outcome. A difference does not count if a checkpoint has replaced the state since."""
        self._fingerprint, self._platform = record.fingerprint or self._fingerprint, record.platform or self._platform
        self._is_strict |= record.is_strict
        outcome = self._state.outcome_at(self._state.committed)
        self._compare_results(results_in(outcome), results_in(record.digest))
        self._compare_writes(writes_in(outcome), writes_in(record.digest))

    def _compare_results(self, own: int, stored: int) -> None:
        if own == stored:
            self._equal_results, self._other_results = self._state.committed, ""
        elif not self._other_results:
            self._other_results = (
                f"the log gives other results than it gave before, {self._since(self._equal_results)}. The data is intact."
                f"{self._platform_remedy()}"
                " If the service has changed without a new `version`, start with the previous code. If the other replicas serve, move"
                " this replica's data away and start it again. Otherwise: (1) make the method deterministic, without uuid4(), clocks or"
                " state outside containers; (2) run `stretto backup rescue DIRECTORY... FILE` with all data directories; (3) move them"
                " away; (4) run `stretto cluster up --restore FILE`, or start each replica with `--restore FILE` and run `stretto begin`."
                " The logged calls then get the new code's results"
            )

    def _compare_writes(self, own: int | None, stored: int | None) -> None:
        if own is None or stored is None or (code := self._state.user_code) is None:
            return
        if own == stored:
            self._equal_writes, self._other_writes = self._state.committed, ""
            return
        is_edited = self._fingerprint not in ("", code.fingerprint)
        if not (self._other_writes or code.accepts_edit) and (is_edited or self._is_strict or not code.clock_warnings()):
            cause, previous = ("the edited code", "code") if is_edited else ("another library, data file or environment", "one")
            self._other_writes = (
                f"{cause} would change what acknowledged calls have stored, {self._since(self._equal_writes)}. The data is intact."
                f"{self._platform_remedy()} Run this replica with the previous {previous} until it serves, and stop it. If the other"
                " replicas serve, you can instead move its data away. To accept the change, as for a hotfix, start once with"
                f" STRETTO_ACCEPT_EDIT={code.fingerprint}"
            )

    def _since(self, equal: int) -> str:
        """Where the difference is: after the position `equal`."""
        state = self._state
        entries = state.log.entries(max(equal, state.log.start) + 1, state.committed)
        names = sorted({name_in(operation) for entry in entries for operation in entry.operations} - {""})
        return f"at position {state.committed} at the latest" + (f" (calls of {', '.join(names)})" if names else "")

    def _platform_remedy(self) -> str:
        if not self._platform or (code := self._state.user_code) is None or code.platform == self._platform:
            return ""
        return f" This is {code.platform}, but {self._platform} has executed the log: run the replica with that first, until it serves."


def legacy_checkpoint(state: ReplicatedState, records: Iterable[Message], limits: Limits, repeats: bool) -> list[Message]:
    """Replay the records of `state` again, by the rules from before release 0.2. A log does not say which release wrote it.

    If that gives the persisted outcomes, return the records that correct `state`; else none. They hold a checkpoint at the committed
    position, so that neither a later start nor a lagging peer takes the effects of those calls from the present rules.
    """
    if not isinstance(state.machine, LegacyMachine):
        return []
    legacy = ReplicatedState.at_first(state.machine.with_legacy_rules(), limits, repeats)
    legacy.set_cluster_id(state.cluster_id)
    check = ReplayCheck(legacy)
    for record in records:
        if isinstance(record, Outcome):
            check.compare(record)
        else:
            legacy.replay(record)
            legacy.take_batch()
    return [] if check.objection else [*legacy.final_records(), Outcome(legacy.outcome_at(legacy.committed))]
