"""The past of a cluster, from the records that one replica has kept: its committed entries, and the state before any of them.

The records come in *snapshots*: a checkpoint, or the empty state, with the log after it. They are no plain list of calls:

- They hold speculative entries. So an entry counts only once a stored outcome covers it.
- Snapshots overlap, and one that follows an accepted edit repeats old entries with the outcomes of the new code. So the oldest snapshot
  that has a position counts.
- A folded snapshot has the calls of several codes after one checkpoint. The later code never executed the earlier calls.
- An entry may lack its effect: it is of an old log or a built-in service, or the size limit has stripped it. Only then does code run.
- A state transfer, or a deleted snapshot, leaves a gap.
- An entry is refused if its session was dropped, and its client may send the calls again. So even a listing without results runs the
  entries through a `ReplicatedState`, with a machine that does nothing.
"""

from collections.abc import Callable, Generator, Iterable, Iterator
from functools import lru_cache
from typing import Any, NamedTuple, Protocol

import msgspec

from stretto.core.cluster_version import unsupported
from stretto.core.config import Limits
from stretto.core.errors import StrettoError
from stretto.core.node import Message
from stretto.core.state_machine import FAILURE, Copy, NullMachine, StateMachine, Undo, encode
from stretto.core.write_digest import results_in, writes_differ, writes_in
from stretto.maintenance.encoded_state import EncodedState
from stretto.replication.group import cluster_id_of
from stretto.replication.messages import CONFIGURATION, OPEN_SESSION, Configuration, Request, Results, StoredChunk
from stretto.replication.records import Committed, EpochBegan, Known, Outcome, RolledBack, effect_in, request_of
from stretto.replication.rsm.checkpoint import Assembly, Head, Heads, without_sessions
from stretto.replication.rsm.config_entries import configuration_in
from stretto.replication.rsm.effects import digest_results
from stretto.replication.rsm.history_rules import DROPPED, conversion_of
from stretto.replication.rsm.number_floor import PENDING
from stretto.replication.rsm.query_results import with_queries
from stretto.replication.rsm.schema import is_edited
from stretto.replication.rsm.state import ReplicatedState
from stretto.replication.rsm.transition import transition
from stretto.services.edits.description import Description, decode_description

_MAX_UNCOMMITTED = 64
"""The number of entries that a replay commits together. That is faster than one at a time, but keeps their undo data."""


class Snapshot(Protocol):
    """The records of a data directory at some time. They can be iterated repeatedly."""

    @property
    def cluster_id(self) -> bytes: ...

    def __iter__(self) -> Iterator[Message]: ...


class Point(NamedTuple):
    """A position of the log with its time. As a bound, one of the two is 0."""

    position: int = 0
    time_ns: int = 0

    def is_reached(self, position: int, time_ns: int) -> bool:
        """Whether an entry with this position and time is at this bound, or after it."""
        return position >= self.position and time_ns >= self.time_ns


END = Point(1 << 63)


def origin_of(records: Iterable[Message]) -> tuple[bytes, Point]:
    """The cluster ID, which only records of the first epoch have, and the point after which the entries begin. Reads only the beginning.

    Until its first call, a restored cluster has the backup's time. Its origin has that of the restore.
    """
    cluster_id, heads = b"", Heads()
    for record in records:
        if isinstance(record, Known) and all(record.first):
            cluster_id = cluster_id_of(record.first)
        elif isinstance(record, StoredChunk) and (head := heads.add(record)):
            return cluster_id, Point(record.position, max(head.time_ns, _restored_ns(head.configuration)))
        elif isinstance(record, Request):
            break
    return cluster_id, Point()


def last_position_in(snapshot: Snapshot) -> int:
    """The last position that is known to be committed."""
    return max((commit.position for commit in Commits(snapshot)), default=0)


def _restored_ns(configuration: Configuration) -> int:
    """When the cluster was last restored; 0 if the configuration does not say."""
    return max(configuration.number_floor, 0) * 1_000


class Commit(msgspec.Struct, gc=False):
    """Entries that were committed together, with the position, time and stored outcome of the last. A checkpoint is one without entries."""

    requests: list[Request]
    position: int
    time_ns: int
    outcome: int
    fingerprint: str = ""
    """Of the code that has executed them, if it is known."""
    previous_ns: int = 0
    """The time before the first."""
    is_restore: bool = False
    is_repeated: bool = False
    """Whether a compaction has written them again. The outcome and the fingerprint are then of that time, perhaps after an edit."""

    @property
    def end(self) -> Point:
        return Point(self.position, self.time_ns)


class Commits:
    """Iterates the commits in a snapshot. `pending`: the entries after the last one.

    `on_chunk` gets the chunks of checkpoints, with the head once that has come. `on_reset` is called where the replica has begun again
    without a state.
    """

    def __init__(
        self,
        snapshot: Snapshot,
        on_chunk: Callable[[StoredChunk, Head | None], None] = lambda chunk, head: None,
        on_reset: Callable[[], None] = lambda: None,
    ) -> None:
        self.pending: list[Request] = []
        self._snapshot = snapshot
        self._on_chunk = on_chunk
        self._on_reset = on_reset

    def __iter__(self) -> Iterator[Commit]:
        pending, heads, fingerprint = self.pending, Heads(), ""
        done = committed = time_ns = 0
        for record in self._own_records():
            if isinstance(record, Request):
                pending.append(record)
            elif type(record) is Committed:
                committed = record.position
            elif type(record) is Outcome:
                requests, previous_ns, fingerprint = pending[: committed - done], time_ns, record.fingerprint or fingerprint
                del pending[: committed - done]
                for request in requests:
                    time_ns = max(time_ns, request.time_ns)
                done = committed
                yield Commit(requests, done, time_ns, record.digest, fingerprint, previous_ns, is_repeated=bool(record.fingerprint))
            elif type(record) is RolledBack:
                del pending[record.position - done :]
            elif isinstance(record, StoredChunk):
                head = heads.add(record)
                self._on_chunk(record, head)
                if head and record.following is None:
                    pending.clear()
                    done, committed, time_ns = record.position, record.position, head.time_ns
                    yield Commit([], done, time_ns, record.outcome, fingerprint, is_restore=not head.log_bytes and done == 1)
            elif type(record) is EpochBegan and not record.has_state:
                pending.clear()
                done = committed = time_ns = 0
                self._on_reset()

    def _own_records(self) -> Iterator[Message]:
        """The records of the snapshot's cluster. A replica that has joined a re-created cluster still has those of the previous one."""
        records = iter(self._snapshot)
        if origin_of(self._snapshot)[0] not in (b"", self._snapshot.cluster_id):
            any(type(record) is EpochBegan and not record.has_state for record in records)
        return records


class _NoService(NullMachine):
    """Stands in for the service where only the sessions matter. It is its own `Refill`, and keeps nothing of a checkpoint."""

    def past(self) -> Copy:
        return Copy(b"")

    def refill(self) -> _NoService:
        return self

    def weight(self, undo: Undo) -> int:
        return 0

    def add(self, piece: bytes) -> None:
        pass

    def finish(self) -> None:
        pass


class _EncodedService(_NoService):
    """Stands in for the service where effects suffice. It is its own `Past` too, which reads the state as it is at the first `read`."""

    def __init__(self) -> None:
        self.state = self._arriving = EncodedState()
        self._pieces: list[bytes] = []

    def refill(self) -> _EncodedService:
        self._arriving = EncodedState()
        return self

    def add(self, piece: bytes) -> None:
        self._arriving.add(piece)

    def finish(self) -> None:
        self.state = self._arriving

    def past(self) -> Any:
        return self

    def unread(self) -> _EncodedService:
        return self

    def note(self, undo: Undo) -> None:
        pass

    def free(self) -> bool:
        return False

    def read(self, place: bytes, room: int) -> tuple[bytes, bytes | None]:
        self._pieces = self._pieces or self.state.pieces()
        following = int(place or 0) + 1
        return self._pieces[following - 1], b"%d" % following if following < len(self._pieces) else None


@lru_cache(1)
def _decoded(description: bytes) -> Description:
    return decode_description(description)


def configuration_after(present: Configuration, record: Request) -> Configuration:
    """The configuration after such an entry, as far as that is known without code. An upgrade that has failed has an effect."""
    if (wanted := configuration_in(record)) is None:
        return present
    version = present.version if _has_failed(record) else max(present.version, wanted.version)
    return transition(present, wanted, version, ran_restored=False, is_first_entry=False).active


def _has_failed(record: Request) -> bool:
    return (effect := effect_in(record)) is not None and any(result.startswith(FAILURE) for result in effect.results)


def is_call(request: Request) -> bool:
    """Whether it neither opens a session, nor changes the configuration, nor is empty, as the probes of an observer's lag are."""
    return request.session not in (OPEN_SESSION, CONFIGURATION) and any(request.operations)


def first_orphaned_effect(cluster_id: bytes, records: Iterable[Message]) -> int | None:
    """The position of the first entry that was executed, although a replay with this cluster ID lacks its session.

    A restore would refuse that entry, and those of all other sessions too, without a word. Raises msgspec.DecodeError.
    """
    state = ReplicatedState.at_first(_NoService(), Limits(), repeats=True)
    state.set_cluster_id(cluster_id)
    for record in records:
        state.replay(record)
        if effect_in(record) is not None and state.results_at(state.log.last) is None:
            return state.log.last
    return None


class _Replay:
    """The state of a snapshot. Iterating it loads the checkpoints. The caller appends the entries of each commit, and then calls `end`."""

    def __init__(self, snapshot: Snapshot, new_machine: Callable[[], StateMachine]) -> None:
        self.log = Commits(snapshot, self._load, self._reset)
        self._cluster_id = snapshot.cluster_id
        self._new_machine = new_machine
        self._large: dict[bytes, bytes] = {}  # the results of one entry, by their references
        self._arriving_layout = b""
        self._reset()

    def __iter__(self) -> Iterator[Commit]:
        for commit in self.log:
            self.executes = self.lacks_results = False
            yield commit

    def _reset(self) -> None:
        self._begin_with(0)
        self.layout = b""
        """That of the last checkpoint, or of a later effect; empty without a checkpoint."""
        self._versions: set[int] = set()  # of the service, from the checkpoint on
        self.state = ReplicatedState.at_first(self._new_machine(), Limits(), repeats=True)
        self.state.set_cluster_id(self._cluster_id)
        self.state.on_large_result = self._large.__setitem__

    def _begin_with(self, outcome: int) -> None:
        self.executes = False
        """Whether code has run for an entry of this commit, rather than its effect having been applied."""
        self.lacks_results = False
        """Whether the history has dropped a result of this commit, so that its stored digest verifies no other."""
        self._fingerprints: dict[str, None] = {}  # of the codes that ran the entries since the checkpoint which were executed again
        self._results: list[Results | None] = []  # of this commit
        self._digest = self._stored_digest = results_in(outcome)  # of the results before this commit

    def _load(self, chunk: StoredChunk, head: Head | None) -> None:
        self._versions = {head.configuration.version} if head else set()
        if not chunk.cursor:
            self._arriving_layout = chunk.layout
        if chunk.following is None:
            self._begin_with(chunk.outcome)
            self.layout = self._arriving_layout
        try:
            self.state.replay(chunk)
        except msgspec.DecodeError as error:
            raise StrettoError(f"this code cannot read the state at position {chunk.position} ({error}); {self.remedy()}") from None

    def append(self, record: Request) -> Results | None:
        """Apply the next entry's effect, or else execute it. Returns its results, large ones whole if known; None if it is refused."""
        state, effect = self.state, effect_in(record)
        try:
            results = state.append(request_of(record), effect)
        except msgspec.DecodeError as error:
            reason = f"this code cannot hold the values that were stored at position {state.log.last + 1} ({error})"
            raise StrettoError(f"{reason}; {self.remedy()}") from None
        if state.is_sealed:
            results = self._configure(record)
        elif results is not None and effect is not None:
            results = with_queries(effect.results, effect.queries)  # without a service, the state has ignored it
            self._large.update(effect.large)
            if effect.layout is not None and self.layout:
                self.layout = effect.layout.types
            self.lacks_results |= DROPPED in results
        elif results is not None:
            self.executes |= is_call(record)
        self._results.append(results)
        if self._large:
            results = results and tuple(self._large.get(result, result) for result in results)
            self._large.clear()
        if state.log.last - state.committed >= _MAX_UNCOMMITTED:
            self.commit()
        return results

    def _configure(self, request: Request) -> Results | None:
        """Commit the configuration that is the last entry. A conversion runs code, unless it is a failed one with an effect."""
        state, present, attempted = self.state, self.state.configuration, self.state.attempted
        if wanted := configuration_in(request):
            self._versions.add(wanted.version)
        self.commit()
        if has_no_service := isinstance(state.machine, _NoService):
            state.configuration = configuration_after(present, request)
        after = conversion_of(state.configuration, attempted if _has_failed(request) else state.attempted)
        self.executes |= state.log.last > 1 and after != conversion_of(present, attempted)
        if not has_no_service:
            return state.results_at(state.log.last)
        return effect.results if (effect := effect_in(request)) else (encode(state.configuration.version),)  # as if it had succeeded

    def end(self, commit: Commit) -> None:
        """All entries of this commit have been appended."""
        is_trusted = self.lacks_results and self.has_stored_results
        self._stored_digest = results_in(commit.outcome)
        self._digest = self._stored_digest if is_trusted else digest_results(self._digest, self._results)
        self._results.clear()
        if self.executes:
            self._fingerprints[commit.fingerprint] = None

    @property
    def has_stored_results(self) -> bool:
        """Whether the results up to the last `end` are those that the replica had."""
        return self._digest == self._stored_digest

    def commit(self) -> None:
        position = self.state.log.last
        self.state.commit_up_to(position, in_view=False)
        batch = self.state.take_batch()
        if batch.newer_cluster_version:
            raise StrettoError(unsupported(batch.newer_cluster_version))
        if batch.newer_version:
            raise StrettoError(f"position {position} activates version {batch.newer_version}, which this code lacks; {self.remedy()}")
        if code := self.state.converting_code:
            raise StrettoError(
                f"code {code} has converted the data at position {position}, and this history has no checkpoint of that; use that code, or"
                " another replica's directory"
            )
        if batch.restore_failure:
            raise StrettoError(f"this code cannot repeat the restore ({batch.restore_failure}); {self.remedy()}")

    def remedy(self, commit: Commit | None = None) -> str:
        """The advice for code that cannot repeat the entries so far, or this commit. It names the code that could."""
        names = {"version": [*map(str, sorted(self._versions))], "fingerprint": self._codes(commit) if commit else []}
        known = [f"{kind} {', then '.join(each)}" for kind, each in names.items() if each]
        return "use the service's code, libraries and Python of that time" + (f" ({'; '.join(known)})" if known else "")

    def _codes(self, commit: Commit) -> list[str]:
        """The known fingerprints of the code whose entries were executed again, and of this commit's. Empty if there were only effects."""
        return [*filter(None, self._fingerprints | {commit.fingerprint: None})] if self._fingerprints or self.executes else []

    def is_other_code(self, commit: Commit) -> bool:
        """Whether one of those is not this code's."""
        code = self.state.user_code
        return code is not None and any(each != code.fingerprint for each in self._codes(commit))

    def check_results(self, commit: Commit) -> None:
        """Raise StrettoError if code has given other results than the stored ones. `commit`: the last that has ended."""
        if self._fingerprints and not self.has_stored_results:
            raise self._difference("results", commit)

    def check_state(self, commit: Commit) -> None:
        """As `check_results`, and for the data too. Without both write digests, only effects and the code of that time are trusted."""
        self.check_results(commit)
        own = self.state.outcome_at(commit.position)
        if writes_in(commit.outcome) is None:
            is_doubtful = self.is_other_code(commit)
        else:
            is_doubtful = writes_in(own) is None and (self.is_other_code(commit) or bool(self._fingerprints and not commit.fingerprint))
        if is_doubtful or writes_differ(own, commit.outcome):
            raise self._difference("data", commit)

    def _difference(self, what: str, commit: Commit) -> StrettoError:
        fault = f"this code does not repeat the stored {what} of the calls up to position {commit.position}"
        remedy = self.remedy(commit)
        if not self._fingerprints:
            return StrettoError(f"{fault}, although it has only applied their effects; {remedy}, or try another replica")
        if len(self._codes(commit)) > 1:
            return StrettoError(
                f"{fault}; {remedy}. This history has no state from between these edits. If none of them repeats all the calls, try another"
                " replica, or go back to before the first edit"
            )
        if self.is_other_code(commit):
            return StrettoError(f"{fault}; {remedy}")
        cause = "a method depends on a clock, such as time.time(), or on something else outside the service, and cannot be replayed"
        if commit.fingerprint:
            return StrettoError(f"{fault}, although it has executed them. Unless a library or Python has changed, {cause}")
        return StrettoError(f"{fault}; {remedy}. If these are the same, {cause}")


# Listing


class Entry(msgspec.Struct, gc=False):
    """A committed entry, with the time at which it was executed."""

    position: int
    time_ns: int
    request: Request
    results: Results | None
    """None if it was refused, since its session was gone or it was a duplicate. An unknown result is empty, or a reference."""
    configuration: Configuration | None
    """For a configuration entry, the one that it replaces."""
    caller: str = ""
    """The name of the client's key, if its session has one."""
    description: bytes = b""
    """That of the code that has executed it, as the configuration holds it; empty if there is none."""


class Restore(NamedTuple):
    """The cluster began at `time_ns`, from a backup whose last entry has the time `backup_ns`."""

    time_ns: int
    backup_ns: int


class Gap(NamedTuple):
    """The entries after one point, and up to another, are missing."""

    after: Point
    last: Point


class Listing:
    """Finds each committed entry from `since` until before `until` once, and the gaps between them.

    Results come from the effects. With `new_machine`, it loads the state for entries without one, and executes them. It raises
    StrettoError before it gives a result that the replica did not have.

    - `end`: the last committed entry that was seen, which may precede `since`;
    - `is_complete`: whether `until` was reached;
    - `uncommitted`: the requests after `end`. They may have been answered.
    """

    def __init__(self, since: Point, until: Point, new_machine: Callable[[], StateMachine] | None = None) -> None:
        self.end = Point()
        self.is_complete = False
        self.uncommitted: list[Request] = []
        self._since = since
        self._until = until
        self._new_machine = new_machine
        self._backup_ns: int | None = None  # from the restored state to the entry that dates the restore

    def read(self, snapshot: Snapshot) -> Iterator[Entry | Restore | Gap]:
        """Yield what the next snapshot adds. Pass them oldest first, until `is_complete`."""
        log = Commits(snapshot)
        for commit in log:  # executing is slow, so first look whether any entry is wanted
            is_undated = self._backup_ns is not None and self._since.position <= 1
            if commit.requests and commit.position > self.end.position and (is_undated or self._since.is_reached(*commit.end)):
                log = yield from self._replay(snapshot, _NoService)
                break
            yield from self._pass(commit)
            if self.is_complete:
                return
        self.uncommitted = log.pending

    def _pass(self, commit: Commit) -> Iterator[Gap]:
        """Move on to the end of a commit, none of whose entries is listed."""
        if commit.position <= self.end.position:
            return
        end, self._backup_ns = commit.end, commit.time_ns if commit.is_restore else None
        if not commit.is_restore and self._since.is_reached(*end):
            yield Gap(self.end, end)
        self.end, self.is_complete = end, self._until.is_reached(end.position + 1, end.time_ns)

    def _replay(self, snapshot: Snapshot, new_machine: Callable[[], StateMachine]) -> Generator[Entry | Restore | Gap, None, Commits]:
        replay = _Replay(snapshot, new_machine)
        for commit in replay:
            if not commit.requests:
                yield from self._pass(commit)
            backup_ns = self._backup_ns
            listed = [*self._append(replay, commit)]
            replay.end(commit)
            if new_machine is not _NoService:
                if listed:
                    replay.check_results(commit)
            elif self._new_machine is not None and any(_needs_code(each, replay) for each in listed):
                self._backup_ns = backup_ns
                return (yield from self._replay(snapshot, self._new_machine))
            for entry in listed:
                if isinstance(entry, Entry) and self._until.is_reached(entry.position, entry.time_ns):
                    self.is_complete = True
                    break
                yield entry
            if self.is_complete:
                break
            if commit.position > self.end.position:
                self.end = commit.end
        return replay.log

    def _append(self, replay: _Replay, commit: Commit) -> Iterator[Entry | Restore]:
        """Append the entries of a commit, and yield those from `since` on that are new."""
        state, since = replay.state, self._since
        for position, request in enumerate(commit.requests, commit.position - len(commit.requests) + 1):
            replaced = state.configuration if request.session == CONFIGURATION else None
            results = replay.append(request)
            time_ns = state.time_ns
            if replaced is not None and replaced.number_floor == PENDING:  # the entry may still have the backup's time
                time_ns = max(time_ns, _restored_ns(state.configuration))
            if position <= self.end.position:
                continue
            if self._backup_ns is not None and state.configuration.number_floor != PENDING:
                if since.is_reached(1, time_ns) and not self._until.is_reached(1, time_ns):
                    yield Restore(time_ns, self._backup_ns)
                self._backup_ns = None
            if since.is_reached(position, time_ns):
                record = state.sessions.record_for(request)
                caller = record.opening.caller if record else ""
                yield Entry(position, time_ns, request, results, replaced, caller, state.configuration.description)


def _needs_code(found: Entry | Restore, replay: _Replay) -> bool:
    """Whether only code can give the results of an entry: a call without an effect, or an upgrade that may have failed."""
    if not isinstance(found, Entry) or found.results is None or effect_in(found.request) is not None:
        return False
    if found.configuration is None:
        return is_call(found.request)
    wanted = configuration_in(found.request)
    return wanted is not None and found.position > 1 and wanted.version > found.configuration.version and not replay.has_stored_results


# Rewinding


def first_position_at(snapshot: Snapshot, point: Point) -> int | None:
    """The position of the first entry at or after a point; None unless the snapshot has that entry, and a state before it.

    The first entries of a cluster have no time, or that of its backup. They do not show that the cluster existed at an earlier time.
    """
    initial_ns = 0
    for commit in Commits(snapshot):
        if commit.is_restore:
            initial_ns = commit.time_ns
        if point.is_reached(commit.position, commit.time_ns):
            time_ns = commit.previous_ns
            for position, request in enumerate(commit.requests, commit.position - len(commit.requests) + 1):
                if point.is_reached(position, max(time_ns, request.time_ns)):
                    return position if (time_ns > initial_ns if point.time_ns else position > 1) else None
                time_ns = max(time_ns, request.time_ns)
            return None
    return None


class Rewind:
    """The state before the entry at `position`, which must come from `first_position_at`.

    After a checkpoint with a description, effects need no code, not even its types. The following rules are for entries without an
    effect, which are executed again.

    Only the outcomes next to that state count. Earlier ones may be of the code before an accepted edit, and both digests are cumulative.

    A state within a commit has no outcome of its own. An edit could change a value there that the same commit overwrites, so only the
    code of that time may give it. That code is not known for entries that a compaction has repeated.
    """

    def __init__(self, snapshot: Snapshot, position: int, new_machine: Callable[[], StateMachine]) -> None:
        self._snapshot = snapshot
        self._position = position
        self._new_machine = new_machine

    def chunks(self, on_commit: Callable[[int], None] = lambda position: None) -> Iterator[StoredChunk]:
        """Yield a checkpoint without sessions. Raises StrettoError, possibly after the last chunk, if the replica had another state."""
        replay = _Replay(self._snapshot, _EncodedService)
        if not self._apply_effects(replay, on_commit):
            del replay  # with its state
            yield from self._executed_chunks(on_commit)
            return
        for chunk in self._chunks_of(replay):
            yield chunk if chunk.cursor else msgspec.structs.replace(chunk, layout=replay.layout)

    def _count_in(self, commit: Commit) -> int | None:
        """The number of a commit's entries before the position; None unless it has that position."""
        count = self._position - 1 - (commit.position - len(commit.requests))
        return count if 0 <= count < len(commit.requests) else None

    def _apply_effects(self, replay: _Replay, on_commit: Callable[[int], None]) -> bool:
        """Bring an `_EncodedService` to the position. Returns False as soon as that needs code."""
        for commit in replay:
            count, state = self._count_in(commit), replay.state
            assert isinstance(state.machine, _EncodedService)
            if commit.requests and not (replay.layout and state.configuration.description):
                return False
            for record in commit.requests[:count]:
                results = replay.append(record)
                if replay.executes:
                    return False
                if results is not None and (effect := effect_in(record)) is not None and effect.changes:
                    state.machine.state.apply(effect.changes, _decoded(state.configuration.description))
            if count is not None:
                break
            replay.end(commit)
            on_commit(commit.position)
        return True

    def _executed_chunks(self, on_commit: Callable[[int], None]) -> Iterator[StoredChunk]:
        replay, previous = _Replay(self._snapshot, self._new_machine), None
        for commit in replay:
            if (count := self._count_in(commit)) is not None:
                break
            _append_all(replay, commit.requests)
            replay.end(previous := commit)
            on_commit(commit.position)
        if previous is not None:
            replay.check_state(previous)
        assert count is not None
        _append_all(replay, commit.requests[:count])
        is_unverified = replay.executes
        if is_unverified and (code := replay.state.user_code) and (code.fingerprint != commit.fingerprint or commit.is_repeated):
            raise StrettoError(
                f"this code is not known to be that of position {self._position}, and the state there has no checksum to verify it;"
                f" {replay.remedy(commit)}, or go back to the last state that has one, with --before {self._position - count}"
            )
        yield from self._chunks_of(replay)
        if is_unverified:
            _append_all(replay, commit.requests[count:])
            replay.end(commit)
            replay.check_state(commit)

    def _chunks_of(self, replay: _Replay) -> Iterator[StoredChunk]:
        replay.commit()
        state = replay.state
        state.request_checkpoint(self._position - 1)
        if (checkpoint := state.checkpoint) is not None and is_edited(state.configuration, state.machine):
            # This code encodes the values by its own types, which the description of that time would misread.
            undescribed = msgspec.structs.replace(checkpoint.head.configuration, description=b"")
            checkpoint.head = msgspec.structs.replace(checkpoint.head, configuration=undescribed)
        assembly = Assembly()
        for chunk in state.pieces():
            yield without_sessions(chunk, assembly)


def _append_all(replay: _Replay, requests: Iterable[Request]) -> None:
    for request in requests:
        replay.append(request)
