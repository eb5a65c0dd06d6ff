"""Records a simulated run as steps of the specification, for Trace.tla.

One message can cause several steps, so the recorder wraps the methods that change a log or a view.
Any change outside them is recorded as an Accept, since the compiled shortcut cannot be wrapped.
"""

from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from typing import Any
from unittest.mock import patch

from msgspec.structs import replace

from stretto.core.incarnations import FIRST, start_number
from stretto.lab.cli.fuzz import run_spec
from stretto.lab.fuzzing.swarm import Fixed, draw_spec
from stretto.lab.simulation.faults.base import Strength
from stretto.lab.simulation.result import FoundViolation
from stretto.lab.verify.conformance.replies import Replies
from stretto.replication.group import Group
from stretto.replication.leader.log_replication import LeaderLog
from stretto.replication.messages import DoViewChange
from stretto.replication.peer import PeerReplica
from stretto.replication.recovery.state_transfer import StateTransfer
from stretto.replication.rsm.state import ReplicatedState
from stretto.replication.views.merge import hash_after
from stretto.replication.views.view_change import ViewChange

FAULTS = ("loss", "duplication", "reordering", "partition", "one_way_partition", "pause", "restart", "notice", "no_multicast", "low_memory")
SETTINGS = {"limits.max_sessions": "1000", "fault_ns": "300000000", "think_ns": "20000000", "queries": "0.5"}
"""No session is evicted, and the calls are spread over several faults."""

Step = dict[str, Any]
Hook = Callable[..., Iterator[None]]
"""Gets the arguments of a method, which runs where the hook yields."""


def record(protocol: str, replicas: int, seed: int) -> tuple[list[Step], FoundViolation | None]:
    """The steps of one random run, and the simulator's own verdict."""
    fixed = Fixed(replicas=replicas, operations=25, durability="memory", faults=FAULTS, settings=SETTINGS)
    spec = draw_spec(protocol, "stretto.apps.kv:KeyValueStore", seed, fixed=fixed)
    strengths = dict.fromkeys(spec.faults, Strength(frequency=(1, 0.3, 0.1)[seed % 3]))  # queries complete only in calm periods
    spec = replace(spec, strengths=strengths, clients=3, sessions=3 + seed % 2)  # a client's only caller uses its compiled shortcut
    recorder = Recorder()
    with ExitStack() as stack:
        for owner, name, hook in recorder.hooks():
            stack.enter_context(patch.object(owner, name, _wrapped(getattr(owner, name), hook)))
        result = run_spec(spec)
    return recorder.steps, result.violation


def _wrapped(method: Callable[..., Any], hook: Hook) -> Callable[..., Any]:
    around = contextmanager(hook)

    def wrapper(*arguments: Any, **options: Any) -> Any:
        with around(*arguments):
            return method(*arguments, **options)

    return wrapper


def _restarts(holder: Group | DoViewChange) -> list[int]:
    return [start_number(incarnation) - FIRST for incarnation in holder.incarnations]


class Recorder:
    """The steps of one run. Requests are small numbers in them, and logs are never compacted."""

    def __init__(self) -> None:
        self.steps: list[Step] = []
        self._replicas: dict[int, PeerReplica] = {}
        self._states: dict[int, Step] = {}  # of each replica, as last recorded
        self._requests: dict[tuple[int, int], int] = {}  # by session and number
        self._logs: dict[bytes, list[int]] = {}  # by hash
        self._crashes: Counter[int] = Counter()
        self._merged: dict[int, DoViewChange] = {}
        self._is_in_step = False  # wrapped methods call each other

    def hooks(self) -> list[tuple[type, str, Hook]]:
        match, commit, vote = (partial(self._step, action) for action in ("Match", "Commit", "Vote"))
        return [
            (LeaderLog, "_continue_with", match),
            (LeaderLog, "_match", match),
            (ReplicatedState, "commit_up_to", commit),
            (ReplicatedState, "install", commit),
            (StateTransfer, "_append", commit),
            (ViewChange, "_leave", vote),
            (ViewChange, "_make_vote", vote),
            (ViewChange, "_adopt", self._adopt_view),
            (Group, "enter_view", self._enter_view),
            (Group, "take", self._take_incarnation),
            (PeerReplica, "begin", self._begin),
            (Replies, "check", self._return),
        ]

    # Hooks

    def _step(self, action: str, part: object, *_: Any) -> Iterator[None]:
        replica = self._owner(part)
        if replica is None or not replica.group.in_service or self._is_in_step:
            yield
            return
        self._record_accepts()
        self._is_in_step = True
        yield
        self._is_in_step = False
        if action == "Vote" or self._state_of(replica) != self._states[replica.group.index]:
            self._record(action, replica)

    def _adopt_view(self, part: ViewChange, _: object) -> Iterator[None]:
        """Begin a Start or an Enter, which `_enter_view` ends. All that a recovering replica has fetched is one step before it."""
        self._record_accepts()
        if not part.group.in_service and part.state.committed:
            self._record("Commit", self._replicas[part.group.index])
        self._is_in_step, self._merged = True, part.merging or {}
        yield

    def _enter_view(self, group: Group) -> Iterator[None]:
        yield
        self._is_in_step = False
        replica = self._replicas[group.index]
        if group.view == 0:
            self._states[group.index] = self._state_of(replica)
        elif group.is_leader:
            self._record("Start", replica, votes=[self._vote(voter, vote) for voter, vote in self._merged.items() if voter != group.index])
        else:
            self._record("Enter", replica)

    def _take_incarnation(self, group: Group, incarnation: int) -> Iterator[None]:
        while self._crashes[group.index] < start_number(incarnation) - FIRST:
            self._crashes[group.index] += 1
            self.steps.append({"action": "Crash", "replica": group.index})
        yield

    def _begin(self, replica: PeerReplica, _: object) -> Iterator[None]:
        self._record_accepts()
        self._replicas[replica.group.index] = replica
        yield

    def _return(self, replies: Replies, *_: object) -> Iterator[None]:
        self._record_accepts()
        if (reply := replies.committed) is not None:
            self.steps.append({"action": "Final", "position": reply.position, "request": self._requests[reply.session, reply.number]})
        else:
            groups = [
                {"view": view, "log": self._logs[summary], "held": sorted(held), "matched": sorted(matched)}
                for (_, view, summary), (held, matched) in replies.senders.items()
                if summary
            ]
            self.steps.append({"action": "Read" if replies.is_query else "Write", "groups": groups})
        yield

    # From the code's state to the specification's

    def _owner(self, part: object) -> PeerReplica | None:
        return next((replica for replica in self._replicas.values() if part is replica.state or part in replica.parts), None)

    def _record(self, action: str, replica: PeerReplica, **details: Any) -> None:
        self._states[replica.group.index] = state = self._state_of(replica)
        self.steps.append({"action": action, **state, "incarnations": _restarts(replica.group), **details})

    def _record_accepts(self) -> None:
        for index, replica in self._replicas.items():
            if replica.group.in_service and (state := self._state_of(replica)) != self._states[index]:
                log = state["log"]
                for last in range(len(self._states[index]["log"]) + 1, len(log)):
                    self.steps.append({"action": "Accept", **state, "log": log[:last], "matched": min(last, state["matched"])})
                self._record("Accept", replica)

    def _state_of(self, replica: PeerReplica) -> Step:
        log = replica.state.log
        if log.last_hash not in self._logs:
            if log.start == 0:
                self._logs[log.hash_at(0)] = []
            for position in range(log.start + 1, log.last + 1):
                entry = log.entry_at(position)
                request = self._requests.setdefault((entry.session, entry.number), len(self._requests))
                self._logs[log.hash_at(position)] = [*self._logs[log.hash_at(position - 1)], request]
        return {
            "replica": replica.group.index,
            "view": replica.view,
            "log": self._logs[log.last_hash],
            "matched": min(log.last, replica.matched_in_last_view()),
            "committed": replica.state.committed,
        }

    def _vote(self, voter: int, vote: DoViewChange) -> Step:
        log = self._logs[hash_after(vote.committed_hash, vote.entries)]
        return {
            "replica": voter,
            "view": vote.view,
            "lastNormalView": vote.last_normal_view,
            "incarnations": _restarts(vote),
            "log": log,
            "matched": min(len(log), vote.matched),
            "committed": vote.committed,
        }
