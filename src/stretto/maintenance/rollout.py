"""The restarts of `stretto deploy`. The replicas switch to the new code by themselves, once the last one with the old code has stopped.

So the order matters. Appliers go first: their present code would become active if the executors left. The leader goes last, which saves
changes of the leader. Nothing depends on this process, and a rollout that it leaves unfinished only waits.
"""

import time
from collections.abc import Callable, Collection

from stretto.core.config import ClusterConfig
from stretto.core.errors import ClusterUnavailable, StrettoError
from stretto.maintenance.reporter import Reporter
from stretto.runtime.admin.deployment import OrderedRestart, RestartOrder, inspect_replica
from stretto.runtime.admin.member_status import SILENT, MemberStatus
from stretto.runtime.admin.metrics import ConnectFailed, fetch_status

POLL_S = 0.1
_REPORT_S = 5.0
"""The time between two lines about a wait."""
_SERVES_BESIDE_APPLIERS = ("adaptive",)


def is_rolling(config: ClusterConfig, members: Collection[MemberStatus]) -> bool:
    """Whether calls go on while these members restart one at a time. If not, the pause is shortest if all restart at once."""
    has_executor = not all(status.is_applier for status in members)
    return config.protocol in _SERVES_BESIDE_APPLIERS and len(members) - 1 > config.n // 2 and has_executor


def name_replicas(indices: Collection[int]) -> str:
    """As in "replicas 0, 2"."""
    return f"replica{'s' * (len(indices) > 1)} {', '.join(map(str, sorted(indices)))}"


class Rollout:
    """Restarts the members with these `statuses`, by index, until the code with this `name` is active.

    `order_for(process)` gives a replica's order. `timeout_s`: the longest wait for one step.
    """

    def __init__(
        self,
        config: ClusterConfig,
        statuses: dict[int, MemberStatus],
        name: str,
        order_for: Callable[[str], RestartOrder],
        timeout_s: float,
        reporter: Reporter,
    ) -> None:
        self._config, self._statuses, self._name = config, dict(statuses), name
        self._order_for, self._timeout_s, self._reporter = order_for, timeout_s, reporter
        self._is_rolling = is_rolling(config, statuses.values())
        self._left = {index for index, status in statuses.items() if status.is_applier or status.own_code != name}
        self._processes: dict[int, str] = {}  # of each replica that is to restart now, the start that must end
        self._restarts: dict[int, OrderedRestart] = {}
        self._restarted: set[int] = set()

    def run(self) -> None:
        """Raises StrettoError."""
        try:
            while self._left:
                self._restart(self._next())
            self._wait("switching to the new code", self._has_switched)
        except StrettoError as error:
            raise StrettoError(f"{error}. {self.outcome()}") from None
        finally:
            for restart in self._restarts.values():
                restart.close()

    def outcome(self) -> str:
        """What has become of the deployment, as far as is known, and how to go on."""
        if any(status.active_code == self._name for status in self._statuses.values()):
            return f"Code {self._name} is active; see stretto status"
        if not (self._restarted or self._restarts):
            return "Nothing is deployed, and the old code keeps serving"
        if any(status.has_replied and not status.is_applier for index, status in self._statuses.items() if index in self._left):
            return "The old code is still active. To finish, or to go back with the old files, start any stopped replica and deploy again"
        return (
            "No replica is left with the old code; see stretto status. If calls wait, put the old files back or correct these, and deploy"
        )

    def _next(self) -> set[int]:
        """The replicas to restart next."""
        statuses = {index: self._statuses[index] for index in self._left}
        if self._is_rolling:
            return {min(statuses, key=lambda index: (not statuses[index].is_applier, statuses[index].leader == index, index))}
        return {index for index, status in statuses.items() if status.is_applier} or set(statuses)

    def _restart(self, indices: set[int]) -> None:
        """Restart these, and wait until they are ready. Only then can the cluster spare another one."""
        self._processes = dict.fromkeys(indices, "")
        self._wait(f"restarting {name_replicas(indices)}", self._why_not_ready)
        self._left -= indices

    def _why_not_ready(self, index: int, status: MemberStatus) -> str:
        if index in self._processes:
            return "it has yet to restart" if status.has_replied else "it does not answer"
        if not status.has_replied:
            return "it does not answer"
        if index in self._restarted:
            return status.why_not_ready
        return "" if status.is_normal or not self._is_rolling else f"its status is {status.status}"

    def _has_switched(self, index: int, status: MemberStatus) -> str:
        reason = self._why_not_ready(index, status)
        return reason or ("" if status.active_code == self._name else f"code {status.active_code} is active there")

    def _wait(self, step: str, obstacle: Callable[[int, MemberStatus], str]) -> None:
        """Poll all members until none has an obstacle."""
        began_s = report_s = time.monotonic()
        while True:
            if (now_s := time.monotonic()) >= report_s:
                self._reporter.note(f"{step} ...")
                report_s = now_s + _REPORT_S
            for index in self._statuses:
                self._statuses[index] = self._poll(index)
            if not (obstacles := {index: reason for index, status in self._statuses.items() if (reason := obstacle(index, status))}):
                return
            if now_s > began_s + self._timeout_s:
                reasons = "; ".join(f"replica {index} is not ready, since {reason}" for index, reason in obstacles.items())
                raise StrettoError(f"after {self._timeout_s:.0f} s, {reasons}")
            time.sleep(POLL_S)

    def _poll(self, index: int) -> MemberStatus:
        """Ask a member, and order its restart if that is due. Raises StrettoError if waiting for it is in vain."""
        is_under_way = index in self._restarts and self._restarts[index].is_under_way()
        try:
            status = self._follow(index, is_under_way=is_under_way) if index in self._processes else fetch_status(self._config, index)
        except ConnectFailed:
            if is_under_way:
                return SILENT
            self._statuses[index] = SILENT
            raise StrettoError(f"replica {index} has exited or cannot be reached; see its log") from None
        except ClusterUnavailable:  # it loads its data, or is closing its port
            return SILENT
        if index in self._restarted:
            self._check(index, status)
        return status

    def _follow(self, index: int, *, is_under_way: bool) -> MemberStatus:
        status, inspection = inspect_replica(self._config, index)
        if inspection is None:
            return status
        process = self._processes[index] = self._processes[index] or inspection.process
        if inspection.process != process:
            del self._processes[index]
            self._restarted.add(index)
        elif not is_under_way:  # a busy replica ignores an order
            self._restarts[index] = OrderedRestart(self._config, index, self._order_for(process))
        return status

    def _check(self, index: int, status: MemberStatus) -> None:
        """Raise StrettoError if a replica that has restarted will not run the checked code."""
        if status.is_normal and status.own_code != self._name:
            raise StrettoError(
                f"the files have changed after the check, so replica {index} has the unchecked code {status.own_code} instead of"
                f" {self._name}; install the same files on all machines, and deploy again"
            )
        if status.unfit_reason:
            raise StrettoError(f"replica {index} cannot run the new code: {status.unfit_reason}")
