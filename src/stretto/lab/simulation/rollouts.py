"""The files on each simulated machine, the operator who rolls edits out and back, and the hosts' part in that.

The operator may turn to another edition at any time: an edited method, a new field, a dropped one, an `upgrade`, one that fails, a class
with `previous`, a new label, or any earlier edition, even one that the judge must refuse. The operator follows each refusal.

Once the faults are healed, a cluster of the default protocol must often serve as it was left, if it has an executor. Then the operator
gives all replicas one edition that the judge must accept. It must become active, and each replica must have the checkers' data.
`stretto.lab.simulation.executions` has the checks of safety.
"""

from collections.abc import Callable, Sequence
from random import Random
from typing import Any, NamedTuple, cast

from stretto.core.code_names import checksum_of, name_of
from stretto.core.code_starts import StoredCode, may_set_aside, methods_without_effects, objection_to_start
from stretto.core.node import Address, Message
from stretto.core.state_machine import StateMachine
from stretto.core.user_code import UserCode
from stretto.lab.models.editions import FIELDS, EditableMachine, Edition, Fees, Flaw
from stretto.lab.simulation.edits import TooManyLost
from stretto.lab.simulation.executions import ExecutionObserver
from stretto.lab.simulation.lifecycle import NORMAL, Lifecycle, status_of
from stretto.lab.simulation.world import Machine, World
from stretto.lab.support.distributions import log_uniform
from stretto.lab.verify.violation import Violation

MAX_RISES = 3
"""How often the service's version may rise in one run."""

EDITS = ("method", "field", "dropped field", "upgrade", "flawed upgrade", "label", "back")
"""What the operator may do next. Each run has some of these."""

_FLAWS: tuple[Flaw, ...] = ("always", "data", "time", "random")
_SHARE_OF_EDITS, _SHARE_OF_PREVIOUS, _SHARE_OF_WAITS = 0.6, 0.4, 0.5
"""The shares of runs that have a certain one of the `EDITS`, that raise versions by `previous`, and that must serve as they were left."""

_SHARE_OF_SILENCE = 0.2
"""The share of starts that reach no peer."""

_LIBRARY_FEE = 1_000
"""What an update of a library adds to each fee."""

_RESTART_NS = 100_000, 50_000_000
"""The shortest and the longest time until the operator starts a replica that has exited."""
_STEP_NS = 20_000_000
"""The time between two steps of the last rollout."""


class RolloutOptions(NamedTuple):
    """What a run allows."""

    is_rolling: bool
    """Whether replicas may have different editions. Otherwise only methods are edited, while all replicas are down."""
    has_disks: bool
    serves_beside_appliers: bool


class _Peer(NamedTuple):
    """See `stretto.core.code_starts.Peer`."""

    is_normal: bool = False
    committed: int = 0
    own_code: str = ""
    active_code: str = ""
    accepted: Sequence[str] = ()
    description: bytes = b""


def _peer(host: Machine) -> _Peer:
    state = host.node.state
    active, accepted = state.configuration, sorted(state.user_code.accepted)
    return _Peer(status_of(host) == NORMAL, state.committed, state.own_code, active.code, accepted, active.description)


def newest_edition(first: EditableMachine, seed: str) -> Edition:
    """An edition with all fields and versions that a run may have, for the checkers."""
    has_previous = first.may_have_previous and Random(f"{seed}/previous").random() < _SHARE_OF_PREVIOUS
    return Edition(fees=Fees(fields=FIELDS), rises=MAX_RISES, has_previous=has_previous)


class Rollouts:
    """The editions of one run. `reference`: the checkers' state machine, of the `newest` edition; `peers_of`: the other members."""

    lifecycle: Lifecycle

    def __init__(
        self,
        world: World,
        random: Random,
        reference: EditableMachine,
        newest: Edition,
        options: RolloutOptions,
        peers_of: Callable[[Machine], Sequence[Machine]],
    ) -> None:
        self.begun = 0
        """How often the operator has turned to another edition."""
        self.switches = 0
        """How often other code has become active."""
        self.conversions = 0
        """How many switches have changed stored types, or raised the version."""
        self.refused = 0
        """How often a replica has exited over its code."""
        self.executions = ExecutionObserver(reference)
        self._world, self._random, self._reference, self._options, self._peers_of = world, random, reference, options, peers_of
        self._has_previous = newest.has_previous
        self._edits = [edit for edit in EDITS if options.is_rolling and random.random() < _SHARE_OF_EDITS] or ["method"]
        self._must_serve_as_left = options.serves_beside_appliers and random.random() < _SHARE_OF_WAITS
        self._is_finishing = self._has_served = self._is_restored = False
        self._libraries = 0
        self._names: dict[Edition, str] = {}  # of all editions so far
        self.wanted = self.active = self._added(Edition(label="0" if "label" in self._edits else ""))
        """The edition that the operator rolls out, and the one that the committed log names."""
        self._files = dict.fromkeys(world.group, self.active)  # what the next start loads
        self._processes = dict(self._files)
        self._starts: dict[Address, tuple[UserCode, StoredCode]] = {}  # the last judged one on each machine
        self._needed: dict[Address, str] = {}  # the code whose conversion the last start has met; empty if none
        self._admitted: dict[Address, EditableMachine] = {}  # until its replica is built
        self.executions.activate(self.active, self._names[self.active])

    # Editions

    def _added(self, edition: Edition) -> Edition:
        self._names[edition] = name_of(self._reference.of_edition(edition).code.checksum, edition.label)
        return edition

    def _edition_named(self, name: str) -> Edition:
        return next(edition for edition, known in self._names.items() if known == name)

    def turn(self) -> str:
        """Want another edition. Returns which of the `EDITS` that is."""
        edit, others = self._random.choice(self._edits), [edition for edition in self._names if edition != self.wanted]
        self.wanted = self._random.choice(others) if edit == "back" and others else self._edited(edit)
        self.begun += 1
        return edit

    def _edited(self, edit: str) -> Edition:
        """A new edition, which differs from the active one at least in its fees."""
        old, number = self.active, len(self._names)
        fields, rises = old.fees.fields, old.rises
        if edit == "field" and (missing := [name for name in FIELDS if name not in fields]):
            fields += (self._random.choice(missing),)
        elif edit == "dropped field":
            fields = fields[:-1]
        elif edit in ("upgrade", "flawed upgrade"):
            rises = min(rises + 1, MAX_RISES)
        edition = old._replace(fees=Fees(number + 1, number + 1, fields), label=old.label and str(number))
        if edit != "label":
            flaw = self._random.choice(_FLAWS) if edit == "flawed upgrade" else ""
            edition = edition._replace(number=number, rises=rises, has_previous=self._has_previous and rises > 0, flaw=flaw)
            edition = edition._replace(replaces=checksum_of(self._names[old]) if edit == "dropped field" else "")
        return self._added(edition)

    def _is_acceptable(self, edition: Edition) -> bool:
        """Whether this edition must be able to become active, or is."""
        active, rises = self.active, self._reference.version - self._reference.first_code_version
        if edition == active:
            return True
        keeps_fields = edition.fees.fields[: len(active.fees.fields)] == active.fees.fields or self._has_consent(edition)
        converts = edition.fees.fields != active.fees.fields or (edition.rises > rises and not edition.has_previous)
        return keeps_fields and edition.rises >= max(rises, active.rises) and not edition.flaw and (self._options.has_disks or not converts)

    def _has_consent(self, edition: Edition) -> bool:
        return edition.replaces == checksum_of(self._names[self.active])

    def outdated(self) -> list[Machine]:
        """The members that do not run the wanted edition."""
        members = [host for host in self.lifecycle.replicas if not self.lifecycle.is_gone(host)]
        return [host for host in members if host.crashed or self._processes[host.address] != self.wanted]

    def give(self, host: Machine) -> None:
        """Install the wanted edition on this machine."""
        self._files[host.address] = self.wanted

    def update_library(self) -> None:
        """Change what every edition stores, but no name. No replica may be running."""
        self._libraries += 1

    # Processes

    def admits(self, host: Machine, records: Sequence[Message]) -> bool:
        """Load the machine's files, and judge the start as a real host does. After a refusal, the operator acts."""
        edition = self._processes[host.address] = self._files[host.address]
        machine = self._reference.of_edition(edition)
        code, stored = machine.code, machine.stored_code_in(records)
        if host.durable and (last := self._starts.get(host.address)) and last[0].checksum == code.checksum:
            code.accepted |= last[0].accepted
        self._starts[host.address] = code, stored
        objection = objection_to_start(code, stored, self._ask_peers(host), lambda peer: peer.description, durable=host.durable)
        if not objection or host.node is None:  # the checkers need a node of each member
            self._admitted[host.address] = machine
            return True
        host.report("stopped", reason=objection)
        return False

    def _ask_peers(self, host: Machine) -> list[_Peer]:
        is_cut_off = self._random.random() < _SHARE_OF_SILENCE
        return [_Peer() if peer.crashed or is_cut_off else _peer(peer) for peer in self._peers_of(host)]

    def machine_at(self, address: Address) -> StateMachine:
        """The state machine of a replica that is about to be built. A running process keeps its code for its next epoch."""
        return self._observed(address, address)

    def observer_at(self, spare: Address, address: Address) -> StateMachine:
        """The state machine of a process that waits at `address` to become the member `spare`. Its start is judged too."""
        choices = (self.active, self.wanted) if self._options.is_rolling else (self.wanted,)
        edition, peers = self._random.choice(choices), [_Peer() if host.crashed else _peer(host) for host in self.lifecycle.replicas]
        code = self._reference.of_edition(edition).code
        if objection_to_start(code, StoredCode(), peers, lambda peer: peer.description, durable=self._options.has_disks):
            edition = self.active
        self._files[spare] = self._processes[spare] = edition
        self._starts.pop(spare, None)
        return self._observed(spare, address)

    def _observed(self, member: Address, address: Address) -> StateMachine:
        edition = self._processes[member]
        machine = self._admitted.pop(member, None) or self._reference.of_edition(edition)
        if member in self._starts:
            code, judged = machine.code, self._starts[member][0]
            code.replaces, code.accepted, code.accepts_loss = judged.replaces, judged.accepted, judged.accepts_loss
        added = edition.fees.added + _LIBRARY_FEE * self._libraries
        self.executions.attach(address, machine, self._names[edition], edition.fees._replace(added=added, assigned=added))
        return cast(StateMachine, machine)

    def twin_of(self, address: Address) -> StateMachine:
        """An empty state machine with the code of this replica, for a checker."""
        twin = self._reference.of_edition(self._processes[address])
        twin.code.accepts_loss = True  # the replica has passed that check
        return cast(StateMachine, twin)

    def end_start(self, host: Machine, node: Any) -> None:
        """The replica has been built, or has stopped itself meanwhile. Apply the rules of a real host."""
        self._needed[host.address] = node.state.converting_code
        if not host.crashed and methods_without_effects(node):
            host.stop("the host refuses this code")

    def explains_stop(self, host: Machine) -> bool:
        """Whether this replica may exit over its code. The operator then starts it again."""
        if not self._may_refuse(host.address):
            return False
        self.refused += 1
        self._world.at(self._world.now_ns + int(log_uniform(self._random, *_RESTART_NS)), self._follow_refusal, host)
        return True

    def _may_refuse(self, address: Address) -> bool:
        """Whether some edition differs from that of this process in more than its methods. The end of a restore converts too."""
        own = self._processes[address]
        return self._is_restored or any((each.fees.fields, each.rises) != (own.fees.fields, own.rises) for each in self._names)

    def _follow_refusal(self, host: Machine, _: Any) -> None:
        """Raises TooManyLost if the replica sets its data aside while a disk has forgotten."""
        lifecycle = self.lifecycle
        if not host.crashed or host not in lifecycle.replicas:
            return
        if host.durable and host.address in self._starts and may_set_aside(*self._starts[host.address], self._ask_peers(host)):
            if len(lifecycle.lost_state() | {host.address}) > lifecycle.max_lost:
                raise TooManyLost
            host.forget()
            lifecycle.lose_state(host)
        else:
            needed = self._needed.pop(host.address, "")
            self._files[host.address] = self._edition_named(needed) if needed else self.active
        lifecycle.restart(host)

    # The committed log

    def on_configuration(self, name: str) -> None:
        """A configuration with this code is committed, and the checkers are about to execute it. Raises Violation."""
        self.executions.has_names |= bool(name)
        if name in ("", self._names[self.active]):
            return
        old, new = self.active, self._edition_named(name)
        if not set(old.fees.fields) <= set(new.fees.fields) and not self._has_consent(new):
            raise Violation("refused code active", f"code {name} drops a field of code {self._names[old]}, without consent")
        rises = self._reference.first_code_version + new.rises > self._reference.version
        self.switches += 1
        self.conversions += new.fees.fields != old.fees.fields or (rises and self._options.has_disks and not new.has_previous)
        self.active = new
        self._reference.keep_fields(new.fees.fields)
        self.executions.activate(new, name)

    def on_restore(self) -> None:
        """All replicas of the restored cluster have the active code."""
        self.wanted, self._is_finishing, self._has_served = self.active, False, False
        self._files = dict.fromkeys(self._world.group, self.active)
        self._processes, self._starts, self._is_restored = dict(self._files), {}, True

    # The end of a run

    def on_healed(self) -> None:
        """Begin the last rollout, unless the cluster must first serve as it is."""
        self._is_finishing = True
        self._finish()

    def on_served(self) -> None:
        """Calls have completed since the faults were healed."""
        self._has_served = True

    def _finish(self, *_: Any) -> None:
        if not self._is_finishing:
            return
        running = self.lifecycle.running()
        named = [host for host in running if host.node.state.configuration.code]  # the end of a restore needs a majority with one code
        has_executor = any(self._processes[host.address] == self.active for host in named)
        if awaited := next(filter(None, (host.node.metrics()["awaited_code"] for host in running)), ""):
            self.wanted, has_executor = self._edition_named(awaited), False
        elif not self._is_acceptable(self.wanted):
            self.wanted = self.active
        if self._has_served or not (self._must_serve_as_left and has_executor):
            self._replace_one()
        self._world.at(self._world.now_ns + _STEP_NS, self._finish)

    def _replace_one(self) -> None:
        """Raises TooManyLost if that would cost the majority its state, however long the operator waited."""
        lifecycle, outdated = self.lifecycle, self.outdated()
        if host := next((host for host in lifecycle.may_crash() if host in outdated and not self._is_converting(host)), None):
            lifecycle.crash(host)
            self.give(host)
            lifecycle.restart(host)
        elif outdated and not self._options.has_disks and sum(map(lifecycle.is_gone, lifecycle.replicas)) >= lifecycle.max_lost:
            raise TooManyLost

    def _is_converting(self, host: Machine) -> bool:
        """Whether this replica has yet to store the checkpoint of its conversion, without which other code cannot start there."""
        state = host.node.state
        written = state.checkpoints.upgrade_written
        return host.durable and state.may_store and (written is None or (written > 0 and not host.is_compacted(written)))

    def unfinished_rollout(self) -> str:
        """What is left of the last rollout; empty if nothing."""
        if outdated := [host.address for host in self.outdated()]:
            return f"replicas {outdated} do not run code {self._names[self.wanted]}"
        if (self._options.is_rolling or self.executions.has_names) and self.active != self.wanted:
            return f"all replicas run code {self._names[self.wanted]}, but {self._names[self.active]} is active"
        return ""

    def differing_data(self) -> str:
        """Which replicas lack the checkers' data; empty if none does. They must have committed the same log."""
        differing = [host.address for host in self.lifecycle.running() if host.node.state.machine.booked() != self._reference.booked()]
        return f"replicas {differing} have other data than the committed calls have stored" if differing else ""
