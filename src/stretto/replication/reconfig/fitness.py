"""Whether an applier's code may replace the active one: it must pass the judge, and a trial of its `upgrade`.

A switch is final, and only its own code can execute it. An `upgrade` that failed there would leave an entry that needs the faulty files.
So it first runs as a *trial*, which is undone. An applier tries it once, so that a rollout halts while the old code still serves. The
leader tries it again on the final data, unless a replica has just done so, and gives the entry the time and the seed of that trial.
"""

from typing import Any, NamedTuple

import msgspec

from stretto.core.state_machine import FAILURE, TriableMachine
from stretto.replication.messages import VIEW_MARK
from stretto.replication.part import Shared
from stretto.replication.rsm.activation import bytes_missing_to_upgrade, upgrade_seed

_MIN_VALIDITY_NS = 5_000_000_000
"""For how long after its end a trial's time is recent enough for the entry, plus twice its duration. A leader can lose its view during a
long trial, and so can the next one. They would take turns for ever if a trial expired during another."""

_SHOWN = 200
"""The number of characters that are shown of a failure."""


class Trial(NamedTuple):
    active: tuple[str, int]
    """The code and the version that were active. A trial says nothing about the data of others."""
    position: int
    hash: bytes
    """The end of the log on whose state it ran."""
    time_ns: int
    """The cluster time that `upgrade` saw."""
    expires_ns: int
    """When that time is too old for an entry, by this process's clock."""
    failure: str
    """Empty if it has passed."""


class Fitness:
    """The verdicts on this replica's code. They mean something only while it is an applier."""

    def __init__(self, shared: Shared) -> None:
        self._port, self._state = shared.port, shared.state
        self._last: Trial | None = None

    def take_over(self, former: Fitness) -> None:
        self._last = former._last

    @property
    def version(self) -> int:
        """The service's version after a switch to our code."""
        assert self._state.user_code is not None
        return self._state.user_code.version_at_switch(self._state.configuration.version, durable=self._port.durable)

    @property
    def upgrades(self) -> bool:
        """Whether that switch runs `upgrade`. No other needs a trial."""
        return self.version > self._state.configuration.version

    @property
    def trial(self) -> Trial | None:
        """The last one beside the present active code."""
        return self._last if self._last is not None and self._last.active == self._active else None

    @property
    def _active(self) -> tuple[str, int]:
        return self._state.configuration.code, self._state.configuration.version

    @property
    def is_fit(self) -> bool:
        return not self.why_unfit() and (self.trial is not None or not self.upgrades)

    def why_unfit(self) -> str:
        """Empty if our code is fit, or only waits for its trial."""
        if objection := self.objection():
            return objection
        if self.trial is not None and self.trial.failure:
            return f"`upgrade` fails on the present data ({self.trial.failure}). Nothing has changed; correct it, or start the active code"
        return ""

    def objection(self) -> str:
        """What forbids even a trial. The memory of an earlier trial may still count as used, so only the first is estimated."""
        state, active = self._state, self._state.configuration
        assert state.user_code is not None
        if objection := state.user_code.objection_to(active.code, active.description, durable=self._port.durable):
            return objection
        if self.upgrades and self.trial is None and (missing := bytes_missing_to_upgrade(state.machine, self._port.memory)):
            return f"the upgrade needs {missing / 1e6:.1f} MB more memory; delete data, or raise the limit"
        return ""

    def has_tried_present_data(self) -> bool:
        """Whether at most view marks have been appended since the last trial."""
        log, trial = self._state.log, self.trial
        if trial is None or not log.matches(trial.position, trial.hash):
            return False
        return all(log.entry_at(position).session == VIEW_MARK for position in range(trial.position + 1, log.last + 1))

    def final_time_ns(self) -> int | None:
        """The time with which an entry would now repeat our last trial, if that has passed; else None."""
        trial = self.trial
        if trial is None or trial.failure or self._port.now_ns > trial.expires_ns or not self.has_tried_present_data():
            return None
        return trial.time_ns

    def try_upgrade(self, time_ns: int) -> None:
        """Run `upgrade` as an entry with this time would, and undo it."""
        state, version = self._state, self.version
        assert isinstance(state.machine, TriableMachine)
        time_ns, began_ns = max(time_ns, state.time_ns), self._port.now_ns
        result = state.machine.try_version(version, time_ns, upgrade_seed(state.configuration.secret, version, time_ns))
        failure = describe_failure(result) if result.startswith(FAILURE) else ""
        self._note(time_ns, self._port.now_ns - began_ns, failure)
        if failure:
            self._port.report("upgrade failed", version=version, active=state.configuration.version, reason=failure)

    def note_failed_entry(self, result: bytes) -> None:
        """Our `upgrade` has failed at its entry although its trial had passed. Another trial would only lead to another such entry."""
        self._note(self._state.time_ns, 0, describe_failure(result))

    def _note(self, time_ns: int, duration_ns: int, failure: str) -> None:
        log, expires_ns = self._state.log, self._port.now_ns + _MIN_VALIDITY_NS + 2 * duration_ns
        self._last = Trial(self._active, log.last, log.last_hash, time_ns, expires_ns, failure)

    def snapshot(self) -> Any:
        trial = self.trial
        return trial and [trial.position, trial.hash, trial.failure, self.final_time_ns()]


def describe_failure(result: bytes) -> str:
    """The type and the text of the error with which an upgrade has ended."""
    try:
        return ": ".join(msgspec.msgpack.decode(result[1:], type=tuple[str, str]))[:_SHOWN]
    except msgspec.DecodeError, UnicodeDecodeError:  # a plain state machine has failures of its own
        return repr(result[1:])[:_SHOWN]
