"""The operator who runs `stretto deploy`, the hosts' part in it, and the check that no call runs with two codes.

The checkers' own state machine executes each committed call with the code of the last deployment before it. Each execution of that call
after the same log must book the same fee: at a replica or an observer, also in a replay. An execution counts as soon as its process ends a
burst in which it accepts requests. So it does not count if the start is refused, if the process learns in that burst that its code has
ended, or if a checkpoint replaces the state first. At the end, each replica must have the checkers' data.

Until the entry is committed, a replica that crashes starts with the old files: the new ones would be an edit, which has its own fault.
Afterwards it starts with either, and keeps old files until it is refused. The operator follows the advice of a refusal. A replica that has
missed the switch, and whose log the new code refuses, counts as having lost its state. If more than f have, the run ends without a verdict.
"""

from collections.abc import Callable, Sequence
from functools import partial
from random import Random
from typing import Any, NamedTuple, cast

from stretto.core.code_starts import deployment_run_in, majority_serves, methods_without_effects, replacing_deployment
from stretto.core.deployment import Deployment, number_of
from stretto.core.node import Address
from stretto.core.protocol import Start
from stretto.core.state_machine import StateMachine
from stretto.lab.models.editions import EditableMachine, Edition, Fees
from stretto.lab.simulation.edits import TooManyLost
from stretto.lab.simulation.lifecycle import NORMAL, Lifecycle, in_service, status_of
from stretto.lab.simulation.world import Machine, World
from stretto.lab.support.distributions import log_uniform
from stretto.lab.verify.violation import Violation

MAX_RISES = 3
"""How often the service's version may rise in one run."""

_FEES = (Fees(), Fees(), Fees(added=2), Fees(added=3))
"""Those of the editions of one version. So some deployments store the same, some go back, and some change only libraries."""
_CALLS_PER_FEE = (1, 1, 5, 30)
_SHARE_OF_RISES, _SHARE_OF_OLD_FILES = 0.3, 0.3
_AGAIN_NS = 3_000_000
"""The time after which the operator asks the leader again."""
_RESTART_NS = 100_000, 100_000_000
"""The shortest and the longest time for which a process is down, if it restarts itself or the operator starts it again."""

type _Call = tuple[bytes, int]
"""The hash of the log before a call, and the call's entropy."""


class _Process:
    """A replica or an observer, from its start to its exit. `calls`: those that have booked a fee, and are not checked yet."""

    def __init__(self, edition: Edition, *, has_old_files: bool = False) -> None:
        self.edition = edition
        self.has_old_files = has_old_files
        self.calls: list[_Call] = []


class _Peer(NamedTuple):
    """See `stretto.core.code_starts.Peer`."""

    status: str | None = None
    has_state: bool = False
    fingerprint: str = ""
    deployment: int = 0
    deployed_fingerprint: str = ""
    has_upgrade_failed: bool = False


class Deployer:
    """The deployments of one run. `reference`: the checkers' state machine, which knows all versions; `peers_of`: the other members."""

    lifecycle: Lifecycle

    def __init__(self, world: World, random: Random, reference: EditableMachine, peers_of: Callable[[Machine], Sequence[Machine]]) -> None:
        self.committed = 0
        """How many deployments have been committed."""
        self.rises = 0
        """How many of them have raised the version."""
        self.is_stranded = False
        """Whether the run has ended because too few replicas were left to repair those that had missed the switch."""
        self._world, self._random, self._reference, self._peers_of = world, random, reference, peers_of
        self._calls_per_fee = random.choice(_CALLS_PER_FEE)
        self._edition = Edition()  # that of the last committed deployment
        self._number = 0
        self._wanted: tuple[Deployment, Edition] | None = None
        self._processes: dict[Address, _Process] = {}
        self._served: dict[Address, Edition] = {}  # the last code that has served on each machine
        self._advised: dict[Address, Edition] = {}  # the files for the next start of each replica that was refused
        self._stranded: set[Address] = set()  # the replicas that only a repair can start
        self._starting: Address | None = None
        self._expected: dict[_Call, Edition] = {}
        self._early: dict[_Call, dict[Edition, Address]] = {}  # the executions of calls that are not committed
        self._checkers = _Process(Edition())
        reference.install(Edition(), partial(self._book, self._checkers, reference))

    # The operator's command

    def begin(self) -> dict[str, Any] | None:
        """Deploy some edition, if each running replica has the last one. Those that are down are left out.

        The command also waits until all serve. But they may fail right after that, so any moment will do.
        """
        if self._wanted is not None or any(self._processes[host.address].edition != self._edition for host in self.lifecycle.running()):
            return None
        rises = min(MAX_RISES, self._edition.rises + (self._random.random() < _SHARE_OF_RISES))
        variant = self._random.randrange(len(_FEES))
        edition = Edition(rises * len(_FEES) + variant, _FEES[variant], rises=rises)
        self._wanted = Deployment(self._number + 1, self._edition.fingerprint, edition.fingerprint), edition
        self._order_all(self._wanted[0])
        return {"deployment": self._number + 1, "edition": edition.number}

    def _serves(self, host: Machine) -> bool:
        peer = _peer(host)
        return (peer.status, peer.fingerprint, peer.deployment) == (NORMAL, self._edition.fingerprint, self._number)

    def _order_all(self, deployment: Deployment, _: Any = None) -> None:
        if self._wanted is not None and self._wanted[0] is deployment:
            for host in self.lifecycle.running():
                host.submit(_order, host, deployment)
            self._world.at(self._world.now_ns + _AGAIN_NS, self._order_all, deployment)

    def on_committed(self, *, is_configuration: bool) -> None:
        """An entry has been committed for the first time, and the checkers have executed it. Raises Violation."""
        self._check_committed()
        if is_configuration and self._wanted is not None and self._wanted[0] in map(_last_of, self.lifecycle.running()):
            (deployment, edition), self._wanted = self._wanted, None
            self.committed += 1
            self.rises += edition.rises > self._edition.rises
            self._number, self._edition, self._checkers.edition = deployment.number, edition, edition

    def on_restore(self) -> None:
        """A restored cluster keeps the code, and counts its deployments from zero."""
        self._number = 0
        self._served.clear()

    def unfinished(self) -> str:
        """What is left of the deployments; empty if all running replicas serve with the last one."""
        if self._wanted is not None:
            return f"deployment {self._wanted[0].number} is not committed"
        awaited = [host for host in self.lifecycle.replicas if not self.lifecycle.is_gone(host)]
        late = [host.address for host in awaited if not self._serves(host)]
        if late:
            return f"replicas {late} do not serve with deployment {self._number}"
        differing = [host.address for host in awaited if host.node.state.machine.booked() != self._reference.booked()]
        return f"replicas {differing} have other data than the deployed codes give" if differing else ""

    # Processes

    def start(self, host: Machine, start: Start) -> StateMachine:
        """The state machine for a replica that is about to be built. A process keeps its code for its next epoch."""
        address = host.address
        if start.former is None and start.observed is None:
            edition = self._files_at_start(host, start)
            self._starting, self._processes[address] = address, _Process(edition, has_old_files=edition != self._edition)
            host.restart_ns = int(log_uniform(self._random, *_RESTART_NS))
        return self._machine_of(address)

    def _files_at_start(self, host: Machine, start: Start) -> Edition:
        edition = self._advised.pop(host.address, None)
        if start.handover is not None and (process := self._processes[host.address]).has_old_files:
            return process.edition
        if edition is None and start.handover is None and self._random.random() < _SHARE_OF_OLD_FILES:
            edition = self._served.get(host.address)
        return edition if edition is not None and start.records and host.served else self._edition

    def start_observer(self, spare: Address) -> StateMachine:
        """The state machine of a process that waits to become the member `spare`."""
        self._served.pop(spare, None)
        self._advised.pop(spare, None)
        self._processes[spare] = _Process(self._edition)
        return self._machine_of(spare)

    def _machine_of(self, address: Address) -> StateMachine:
        process = self._processes[address]
        machine = self._reference.of_version(self._reference.first_code_version + process.edition.rises)
        machine.install(process.edition, partial(self._book, process, machine))
        machine.watch_refills(partial(self._on_refilled, address))
        return cast(StateMachine, machine)

    def _on_refilled(self, address: Address) -> None:
        """A start replays the log from before a fetched checkpoint, if that is still on the disk, and then loads the checkpoint."""
        if address == self._starting:
            self.on_install(address)

    def end_start(self, host: Machine, node: Any) -> None:
        """The replica has been built. Apply the rules of a real host."""
        if self._starting is None:
            return
        ask = partial(self._ask_peers, host)
        is_refused = bool(node.replay_objection) or (not host.crashed and bool(methods_without_effects(node)))
        edition = self._processes[host.address].edition
        if self._wanted is not None and node.deployment == self._wanted[0] and not self._peers_of(host):
            # A server without peers commits its whole log at its start. With the old files, it has thereby gone back.
            self._wanted = self._wanted[0], edition
        # An operator leaves old files only on a machine that has missed the entry. Otherwise all may go back to them.
        is_replaced = edition != self._edition and node.deployment is not None and node.deployment.new != edition.fingerprint
        if not host.crashed and (is_refused or is_replaced or replacing_deployment(node, ask)):
            host.stop("the host refuses this code")
        self._starting = None
        if not host.crashed:
            if self._served.get(host.address, edition).rises < edition.rises:  # older code may not read what this one stores
                del self._served[host.address]
            return
        if is_refused and majority_serves(edition.fingerprint, deployment_run_in(node), ask()):
            self._set_data_aside(host)
        elif is_refused and (node.handover is not None or number_of(node.deployment) == self._number or host.address not in self._served):
            self._await_repair(host)
        previous = self._served.get(host.address, self._edition)
        self._advised[host.address] = previous if is_refused and edition != previous else self._edition
        self._start_later(host)

    def _ask_peers(self, host: Machine) -> list[_Peer]:
        return [*map(_peer, self._peers_of(host))]

    def _set_data_aside(self, host: Machine) -> None:
        if len(self.lifecycle.lost_state() | {host.address}) > self.lifecycle.max_lost:
            raise TooManyLost
        self._stranded.discard(host.address)
        host.forget()
        self.lifecycle.lose_state(host)

    def _await_repair(self, host: Machine) -> None:
        """The old files cannot bring this replica to the entry either. Raises TooManyLost if too few others are left to repair it."""
        self._stranded.add(host.address)
        members = {member.address for member in self.lifecycle.replicas}
        if len(members & (self._stranded | self.lifecycle.lost_state())) > self.lifecycle.max_lost:
            self.is_stranded = True
            raise TooManyLost

    def _start_later(self, host: Machine) -> None:
        self._world.at(self._world.now_ns + int(log_uniform(self._random, *_RESTART_NS)), lambda *_: self.lifecycle.restart(host))

    def explains_stop(self, address: Address) -> bool:
        """Whether a deployment is why this replica stops."""
        return address == self._starting and self.committed > 0

    def explains_observer_stop(self, spare: Address, waiting: Machine) -> bool:
        """Whether the process that waits to become the member `spare` stops since it has met a deployment."""
        return self.committed > 0 and (self._processes[spare].edition != self._edition or number_of(_last_of(waiting)) > 0)

    # One code for each call

    def _book(self, process: _Process, machine: EditableMachine, entropy: int) -> Fees | None:
        if not entropy or entropy % self._calls_per_fee:  # a checker tries queries without entropy
            return None
        process.calls.append((machine.log_hash(), entropy))
        return process.edition.fees

    def _check_committed(self) -> None:
        """Compare the calls that the checkers have just executed."""
        calls, rises = self._checkers.calls, self._edition.rises
        if calls and rises and self._reference.version != self._reference.first_code_version + rises:
            raise Violation("unconverted data", f"deployed code has run a call at version {self._reference.version}")
        for call in calls:
            self._expected[call] = self._edition
            for edition, address in self._early.pop(call, {}).items():
                self._compare(call, edition, address)
        calls.clear()

    def on_install(self, address: Address) -> None:
        """A checkpoint has replaced the state of the process at this address."""
        self._processes[address].calls.clear()

    def after_burst(self, address: Address, *, is_serving: bool) -> None:
        """The process at this address has stored its burst, and sends its messages. Raises Violation."""
        process = self._processes[address]
        if not is_serving:
            return
        self._served[address] = process.edition
        self._stranded.discard(address)
        for call in process.calls:
            if call in self._expected:
                self._compare(call, process.edition, address)
            else:
                self._early.setdefault(call, {})[process.edition] = address
        process.calls.clear()

    def _compare(self, call: _Call, edition: Edition, address: Address) -> None:
        if (expected := self._expected[call]).fees != edition.fees:
            codes = f"with code {edition.fingerprint}, which the log gives to code {expected.fingerprint}"
            raise Violation("two codes", f"the process on machine {address} has run a call after log {call[0].hex()[:8]} {codes}")


def _last_of(machine: Machine) -> Deployment | None:
    deployment: Deployment | None = machine.node.state.configuration.deployment
    return deployment


def _peer(host: Machine) -> _Peer:
    if host.crashed:
        return _Peer()
    metrics, fingerprint = host.node.metrics(), host.node.edit_check.fingerprint
    return _Peer(
        metrics["status"],
        in_service(host),
        fingerprint,
        metrics["deployment"],
        metrics["deployed_fingerprint"],
        metrics["has_upgrade_failed"],
    )


def _order(host: Machine, deployment: Deployment) -> None:
    if status_of(host) == NORMAL and host.node.group.is_leader and not host.node.deployments.has_ended():
        host.node.versions.deploy(deployment)
        host.node.on_timer("versions")  # the requested view starts at the end of a call of the host
