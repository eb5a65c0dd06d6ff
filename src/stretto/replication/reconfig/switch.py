"""The switch: how the lead gets to the active code, and how other code becomes the active one.

Only an *executor*, a replica with the active code, can serve calls. Any other is an *applier*, and appends nothing while it leads. A switch
may convert the data, after which the old code cannot return. If it came as soon as a majority had new code, it would end a healthy replica,
and one more failure would stop the cluster. So it waits until no executor is left. An applier that leads follows these rules:

    while an executor is there                               it passes the lead to that one
    once all are gone, and f+1 fit members have one code     one of those leads, and ends the next view's log with the switch
    otherwise                                                it waits for an operator

A member with the active or an unknown code is *gone* once it has exited. A silent one may only be cut off, or still be starting. So it is
gone only if no executor has led for `GONE_NS`. Then so is one that reports but cannot lead: it has not started a view that was passed to
it, or its disk is full.

An executor whose data is outvoted gives an applier no effect of a new call, so it could commit nothing beside them. It gives up the lead,
and counts as gone at once.

Safety depends on none of this, since the log names the code of each position. A wrong guess only brings the switch forward. For *fit*, see
`stretto.replication.reconfig.fitness`.
"""

from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from typing import Any

import msgspec

from stretto.core.code_names import checksum_of
from stretto.core.node import Address
from stretto.core.state_machine import FAILURE
from stretto.replication.clocks.clock_sync import ClusterClock
from stretto.replication.group import Status
from stretto.replication.messages import CodeStatus, CodeVersion
from stretto.replication.part import Part, Shared
from stretto.replication.reconfig.fitness import Fitness
from stretto.replication.rsm.activation import with_code
from stretto.replication.rsm.effects import CommitBatch
from stretto.replication.rsm.schema import with_schema

GONE_NS = 1_500_000_000
"""For how long a member's report counts, and how long the appliers wait for an executor. Members report at least once a second."""

type _Reports = Mapping[int, CodeStatus]


class Switching(Part):
    """The part of a replica that follows which code the members run. It does nothing for a built-in service.

    `announce()` sends our CodeVersion soon. `is_outvoted()`: see `WriteComparison.withholds_state`.
    """

    def __init__(self, shared: Shared, clock: ClusterClock, announce: Callable[[], None], is_outvoted: Callable[[], bool]) -> None:
        super().__init__(shared)
        self._clock = clock
        self._announce = announce
        self.is_outvoted = is_outvoted
        self._retransmit_ns = shared.config.timeouts.ns("retransmit")
        self._timeout_ns = shared.config.timeouts.ns("leader_timeout")
        self._fitness = Fitness(shared)
        self._reports: dict[int, CodeStatus] = {}
        """Each member's last report, ours too, unless it has exited since."""
        self._spoken: dict[int, int] = {}
        """The incarnations that sent those; see `Group.current_voters`."""
        self._heard_ns: dict[int, int] = {}
        """When they came."""
        self._heard_in_view: set[int] = set()
        """The members whose report has come since we entered our view. They need not be in that view themselves."""
        self._entered_ns = 0
        self._unled_ns: int | None = None
        """Since when we have been in views that no executor is known to lead; None while one does."""
        self._passed: dict[int, int] = {}
        """The members to which we have passed the lead since then, each with the view that we left for it."""
        self._last_executor: int | None = None
        """The one that has led before."""
        self._has_proposed = False
        """Whether we have proposed a switch whose entry we have not executed yet."""
        self._applier_ns: int | None = None
        """Since when we have been an applier."""
        self.timers = {"switch": self.on_timer}

    def take_over(self, former: Switching) -> None:
        self._fitness.take_over(former._fitness)
        self._applier_ns = former._applier_ns

    # Reports

    def own_report(self) -> CodeStatus | None:
        """For our CodeVersion."""
        state, code = self.state, self.state.user_code
        if code is None:
            return None
        is_fit = self._fitness.is_fit if state.is_applier else self.port.room_bytes is None
        view, accepted, tried_ns = self.group.last_normal_view, tuple(sorted(code.accepted)), self._fitness.final_time_ns()
        return CodeStatus(state.own_code, state.configuration.code, view, is_fit, accepted, tried_ns, self.is_outvoted())

    def note(self, member: Address, message: CodeVersion) -> None:
        """Take a member's report. The operator's consent to a code holds for every replica that runs it."""
        code, report = self.state.user_code, message.code
        if code is None or report is None:
            return
        self._reports[member], self._spoken[member] = report, message.incarnations[member]
        self._heard_ns[member] = self.port.now_ns
        self._heard_in_view.add(member)
        if checksum_of(report.name) == code.checksum and not code.accepted.issuperset(report.accepted):
            code.accepted = code.accepted.union(report.accepted)
            self._announce()
        self._update()

    @property
    def lacks_reports(self) -> bool:
        """Whether calls may be waiting for a report that was lost."""
        return self.group.is_leader and self.state.is_applier and self._is_waiting()

    def on_ended(self, member: Address) -> None:
        """See `Part`. Its next process may have other code."""
        if self._reports.pop(member, None) is not None:
            del self._spoken[member]
        self._update()

    def enter_view(self) -> None:
        self._heard_in_view, self._entered_ns = set(), self.port.now_ns
        self._update()

    def begin_view(self) -> None:
        """See `Part`. The view's configuration may have named other code."""
        self._update()

    def tell(self, batch: CommitBatch) -> None:
        """Follow a change of the active code."""
        if batch.configured and self._has_proposed:
            self._has_proposed = False
            if self.state.is_applier and batch.configured[-1].startswith(FAILURE):
                self._fitness.note_failed_entry(batch.configured[-1])
        if batch.configured or batch.installed:
            self._update()

    def _update(self) -> None:
        """Derive what follows from the reports, the view and the configuration. An applier then considers its next step."""
        shared, state, group = self.shared, self.state, self.group
        if state.user_code is None or not group.in_service:
            return
        active = state.configuration.code
        codes = {member: report.name for member, report in self._reports.items()} | {group.index: state.own_code}
        appliers = frozenset(member for member, name in codes.items() if active not in ("", name))
        if (codes, appliers) != (shared.codes, shared.appliers):
            shared.codes, shared.appliers = codes, appliers
            for part in shared.parts:
                part.on_codes_changed()
        if not state.is_applier:
            self._applier_ns, self._unled_ns, self._passed = None, None, {}
            if appliers and group.is_leader and self.is_outvoted():
                self.port.set_timer("switch", 0)
            return
        if self._applier_ns is None:
            self._applier_ns = self.port.now_ns
        if group.is_in_view and codes.get(group.leader) == active:
            self._unled_ns, self._passed, self._last_executor = None, {}, group.leader
        elif group.is_in_view and self._unled_ns is None:
            self._unled_ns = self.port.now_ns
        self.port.set_timer("switch", 0)  # after the other messages of this burst

    def _running(self) -> _Reports:
        """The reports that still count."""
        group, since_ns = self.group, self.port.now_ns - GONE_NS
        members = (member for member in group.current_voters(self._spoken) if member not in group.exited)
        return {member: self._reports[member] for member in members if self._heard_ns[member] > since_ns}

    def _fit_majority(self, reports: _Reports) -> Sequence[int]:
        """The fit appliers among these that have one code, if they are f+1; else none."""
        active, holders = self.state.configuration.code, defaultdict(list)
        for member, report in sorted(reports.items()):
            if report.is_fit and report.active == active != report.name:
                holders[report.name].append(member)
        return next((members for members in holders.values() if len(members) >= self.group.quorums.majority), [])

    def _possible_executors(self, running: _Reports) -> list[int]:
        """The members with the active or an unknown code that have not exited, and are not outvoted."""
        active, others = self.state.configuration.code, (peer for peer in self.group.peers if peer not in self.group.exited)
        return [peer for peer in others if peer not in running or (running[peer].name == active and not running[peer].is_outvoted)]

    def _other_executors(self, running: _Reports) -> list[int]:
        """Those of them that are known to run."""
        return [peer for peer in self._possible_executors(running) if peer in running]

    def has_other_executor(self) -> bool:
        """Whether a peer could give an applier the effects that we withhold."""
        return bool(self._other_executors(self._running()))

    def _is_waiting(self) -> bool:
        """Whether no executor leads, but one may yet take over."""
        return self._unled_ns is not None and self.port.now_ns - self._unled_ns < GONE_NS

    def _are_executors_gone(self, running: _Reports) -> bool:
        possible = self._possible_executors(running)
        if self.state.substituted_code:  # their conversion has stored other data than ours
            return True
        if self._is_waiting():
            return not possible
        return all(peer not in running or peer in self._passed or not running[peer].is_fit for peer in possible)

    # Steps

    def on_timer(self) -> None:
        """Take the next step. A trial is a step of its own, since much may have happened by its end."""
        state, group = self.state, self.group
        if group.status not in (Status.NORMAL, Status.SEALED) or state.is_sealed or group.successor is not None:
            return
        if not state.is_applier:
            self._step_down_if_outvoted()
            return
        if self._is_waiting() or self._has_just_entered():
            self.port.set_timer("switch", self._retransmit_ns)
        running = self._running()
        holders = self._fit_majority({member: report for member, report in running.items() if report.view == group.view})
        if not group.is_leader:
            self._try_if_due(running, holders)
        elif not (holders and self._are_executors_gone(running)):
            self._yield_to_executor(running, holders)
        elif group.index in holders:
            self._switch([running[member] for member in holders])
        else:
            self._pass_lead(holders, "a majority has other code")

    def _step_down_if_outvoted(self) -> None:
        running = self._running()
        appliers = sorted(self.shared.appliers & running.keys())
        if appliers and self.group.is_leader and self.is_outvoted():
            self.shared.want_view("its leader is outvoted", leader=(self._other_executors(running) or appliers)[0])

    def _has_just_entered(self) -> bool:
        return self.port.now_ns - self._entered_ns < self._retransmit_ns

    def _yield_to_executor(self, running: _Reports, holders: Sequence[int]) -> None:
        """Pass the lead to an executor that has reported since our view began. One with a full disk is better than none.

        The last leader may have been deposed for a lasting fault, so it does not get the lead back only because it reports first. One that
        lags passes the view back, so it first gets the time to enter ours.
        """
        if self.state.substituted_code and self._is_waiting():  # a majority may yet report our code
            return
        executors = self._other_executors(running)
        able = [peer for peer in executors if running[peer].is_fit or not self._fit_majority(running)]
        is_early = self.port.now_ns - self._entered_ns < self._timeout_ns
        if len(able) > 1 and is_early and not self._passed:
            able = [peer for peer in able if peer != self._last_executor]
        if is_early:
            able = [peer for peer in able if peer not in self._passed or running[peer].view == self.group.view]
        if heard := [peer for peer in able if peer in self._heard_in_view]:
            self._pass_lead(heard, "its leader lacks the active code")
        else:
            self._try_if_due(running, holders)

    def _pass_lead(self, members: Sequence[int], reason: str) -> None:
        """They take turns, since some may be unable to lead."""
        successor = min(members, key=lambda member: self._passed.get(member, -1))
        self._passed[successor] = self.group.view
        self.shared.want_view(reason, leader=successor)

    def _try_if_due(self, running: _Reports, holders: Sequence[int]) -> None:
        """Become fit. A trial blocks this replica, so it must not delay a view that an executor or a fit majority is about to start."""
        fitness = self._fitness
        if not fitness.upgrades or fitness.is_fit or fitness.objection():
            return
        if self._unled_ns is None:
            is_due = fitness.trial is None
        else:  # calls may have corrected the data since a failure
            is_view_due = holders or self._has_just_entered() or (self._is_waiting() and self._possible_executors(running))
            is_due = not is_view_due and not fitness.has_tried_present_data()
        if is_due:
            self._try()

    def _try(self) -> None:
        if (time_ns := self._clock.timestamp()) is None:
            return self.port.set_timer("switch", self._retransmit_ns)
        self._fitness.try_upgrade(time_ns)
        return self._announce()

    def _switch(self, holders: Sequence[CodeStatus]) -> None:
        """Make our code the active one. We lead and append nothing, so our data is final, and the appliers in our view have the same."""
        state, fitness = self.state, self._fitness
        if not fitness.is_fit:  # our own report is older than our last trial
            return None
        if fitness.upgrades:
            tried = [time_ns for time_ns in (fitness.final_time_ns(), *(report.tried_ns for report in holders)) if time_ns is not None]
            if not tried:
                return self._try()
            self.shared.upgrade_ns = tried[0]
        wanted = with_schema(msgspec.structs.replace(state.configuration, version=fitness.version), state.machine)
        self._has_proposed = True
        return self.shared.want_view("switch", configuration=with_code(wanted, state.configuration, state.own_code, state.user_code))

    # Introspection

    def metrics(self) -> dict[str, Any]:
        """See `Part`, and `stretto.runtime.admin.member_status.MemberStatus`."""
        state = self.state
        if state.user_code is None:
            return {}
        return {
            "own_code": state.own_code,
            "active_code": state.configuration.code,
            "is_applier": state.is_applier,
            "is_fit": not state.is_applier or self._fitness.is_fit,
            "unfit_reason": self._fitness.why_unfit() if state.is_applier else "",
            "applier_s": 0.0 if self._applier_ns is None else (self.port.now_ns - self._applier_ns) / 1e9,
        }

    def snapshot(self) -> Any:
        if self.state.user_code is None:
            return None
        reports = sorted(self._reports.items()), sorted(self._running()), sorted(self._heard_in_view)
        waits = self._unled_ns is None, self._is_waiting(), self._has_just_entered()
        return [reports, waits, sorted(self._passed.items()), self._last_executor, self._has_proposed, self._fitness.snapshot()]
