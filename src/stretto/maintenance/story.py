"""The *story* of an item or a container: the committed calls that have written it. It needs no code.

Effects have each call's changes, and the configuration has the description that reads them. But a conversion has no effect, only the
checkpoint after it. So an item's value is also looked up in each checkpoint, and reported if no listed call has written it.

Few entries of a log concern one item, and a replay of all of them would take several times as long as reading them. So the story searches
the encoded changes, and follows only the configuration and the callers' names. It asks a `Listing` about the entries that this leaves open.
"""

from collections.abc import Iterable, Iterator
from itertools import chain, pairwise, repeat
from typing import NamedTuple

from msgspec import Raw

from stretto.core.node import Address
from stretto.core.timers import HELD_SUFFIX
from stretto.maintenance.backup_items import parts_in
from stretto.maintenance.encoded_state import pairs_in
from stretto.maintenance.history import END, Commit, Commits, Entry, Gap, Listing, Point, configuration_after, is_call
from stretto.maintenance.selection import Selection
from stretto.maintenance.snapshots import Snapshot
from stretto.replication.messages import CONFIGURATION, OPEN_SESSION, Configuration, Effect, Request, StoredChunk
from stretto.replication.records import effect_in
from stretto.replication.rsm.callers import name_in
from stretto.replication.rsm.checkpoint import Assembly
from stretto.replication.rsm.config_entries import configuration_in
from stretto.services.changes.redo import Change, decode_changes
from stretto.services.reader import Sort


class Written(NamedTuple):
    """An entry with the selected changes, by the index of each call that has any."""

    entry: Entry
    changes: dict[int, list[Change]]


class State(NamedTuple):
    """The value that an item had from this point on. The encoded `description` reads it."""

    point: Point
    change: Change
    description: bytes


class Story:
    """Finds the calls from `since` until before `until` that have written the selection, and the upgrades and gaps between them.

    `end`, `is_complete` and `uncommitted` are as in a `Listing`.
    """

    def __init__(self, since: Point, until: Point, selection: Selection) -> None:
        self.first = self.end = Point()
        """Of the entries that were searched."""
        self.is_complete = False
        self.uncommitted: list[Request] = []
        self.untraced: tuple[Point, Point] | None = None
        """The first and the last entry whose changes are unknown, and may be missed."""
        self._since, self._until, self._selection = since, until, selection
        self._state: State | None = None  # the item's, at the entry that is being read
        self._doubt: Point | None = None  # the last entry with unknown changes since that state
        self._told = b""  # the last value that was yielded
        self._is_due = True  # whether `first` or an untold state may be due before the next listed entry

    def read(self, snapshots: Iterable[Snapshot]) -> Iterator[Written | State | Entry | Gap]:
        """Yield what these snapshots have, which come oldest first. An `Entry` is an upgrade."""
        for snapshot, following in pairwise(chain(snapshots, [None])):
            assert snapshot is not None
            yield from self._search(snapshot, following)
            if self.is_complete:
                break
        yield from self._untold()

    def _search(self, snapshot: Snapshot, following: Snapshot | None) -> Iterator[Written | State | Entry | Gap]:
        context, done, since = _Context(snapshot, self._selection), self.end.position, self._since
        last_position, last_ns = self._until
        commits, position, known = Commits(snapshot, context.add, context.reset), 0, (self._state, self._doubt)
        for commit in commits:
            position, time_ns = commit.position - len(commit.requests), commit.previous_ns
            if context.has_loaded:
                yield from self._after_checkpoint(commit, context)
            for request in commit.requests:
                position, time_ns = position + 1, max(time_ns, request.time_ns)
                if position >= last_position and time_ns >= last_ns:
                    self.is_complete = True
                    break
                if position > done:
                    self.end = Point(position, time_ns)
                    if self._is_due and since.is_reached(position, time_ns):
                        self.first = self.first if self.first.time_ns else self.end  # the first entries of a cluster have no time
                        self._is_due = not self.first.time_ns
                        yield from self._untold()
                effect = effect_in(request)
                if effect is None or context.pattern in effect.changes or request.session == CONFIGURATION:
                    point, before = Point(position, time_ns), context.configuration
                    yield from self._examine(point, request, context, is_listed=position > done and since.is_reached(*point))
                    if request.session == CONFIGURATION:
                        self._after_configuration(point, before, context, following)
            if self.is_complete:
                return
        if position < done:  # an observer has started again, and has not caught up
            self._state, self._doubt = known
        else:
            self.uncommitted = commits.pending

    def _after_checkpoint(self, commit: Commit, context: _Context) -> Iterator[Gap]:
        if commit.position > self.end.position:
            if not commit.is_restore and self._since.is_reached(*commit.end):
                yield Gap(self.end, commit.end)
            self.end, self.is_complete = commit.end, self._until.is_reached(*commit.end)
        if not self.is_complete:
            self._note(context.state_at(commit.end))

    def _after_configuration(self, point: Point, before: Configuration, context: _Context, following: Snapshot | None) -> None:
        """The log goes on while a conversion's checkpoint is being written, so that begins the following snapshot."""
        if context.target is None or not context.target.key:
            return
        if following is not None and following.origin.position == point.position:
            context.load(following)
            self._note(context.state_at(point))
        elif point.position > 1 and (not before.description or context.configuration.version > before.version):
            self._doubt, self._is_due = point, True

    def _note(self, state: State | None) -> None:
        """The item is known to have this state. None: the code of that time has no such item."""
        if state is None or self._state is None or self._doubt or bytes(state.change.value) != bytes(self._state.change.value):
            self._state, self._is_due = state, True
        self._doubt = None

    def _untold(self) -> Iterator[State]:
        """Yield the item's state, unless it is unknown, or the last one that was yielded."""
        if self._doubt is not None:
            self.untraced = self.untraced or (self._doubt, self._doubt)
        elif self._state is not None and (value := bytes(self._state.change.value)) != self._told:
            self._told = value
            yield self._state

    def _examine(self, point: Point, request: Request, context: _Context, *, is_listed: bool) -> Iterator[Written | Entry]:
        effect, before = effect_in(request), context.configuration
        if request.session == OPEN_SESSION:
            context.add_caller(request.client, name_in(request, before.secret))
        elif request.session == CONFIGURATION:
            context.configure(configuration_after(before, request))
            if is_listed and (wanted := configuration_in(request)) and wanted.version > before.version:
                yield Entry(*point, request, effect.results if effect else (), before)
        elif not is_call(request) or not (is_listed or self._selection.may_be_item(context.target)):
            return
        elif effect is None or (effect.changes and not before.description):
            if effect is not None or not context.is_refused(point.position):
                self._doubt = point
                if is_listed:
                    self.untraced = self.untraced[0] if self.untraced else point, point
        elif changes := context.selected(effect):
            if context.target is not None and context.target.key:
                self._state, self._doubt = State(point, changes[max(changes)][-1], before.description), None
                self._told, self._is_due = bytes(self._state.change.value) if is_listed else self._told, True
            if is_listed:
                caller, large = context.caller_of(request, point.position), dict(effect.large)
                results = tuple(large.get(result, result) for result in effect.results)
                yield Written(Entry(*point, request, results, None, caller, before.description), changes)


class _Context:
    """What the checkpoints and the entries of one snapshot have shown so far."""

    def __init__(self, snapshot: Snapshot, selection: Selection) -> None:
        self._selection = selection
        self._entries = (each for each in Listing(Point(), END).read(snapshot) if isinstance(each, Entry))
        self._lacks_effects = False
        self._assembly = Assembly()
        self._value = Raw()  # of the item, in the last checkpoint
        self.reset()

    def reset(self) -> None:
        """Begin without a state."""
        self.configure(Configuration(1, 1))
        self._callers: dict[Address, str | None] = {}  # None for an address that has had several names
        self.has_loaded = False
        """Whether a checkpoint has ended, and `state_at` has not been called since."""

    def configure(self, configuration: Configuration) -> None:
        self.configuration = configuration
        self.target = self._selection.target_in(configuration.description)
        self.pattern = b"" if self.target is None else self.target.pattern

    # Checkpoints

    def add(self, chunk: StoredChunk, head: object = None) -> None:
        """Take the next chunk of a checkpoint."""
        if not chunk.cursor:
            self._assembly, self._value = Assembly(), Raw()
        if segment := self._assembly.add(chunk.data, chunk.following):
            if segment.head is not None:
                self.configure(segment.head.configuration)
            for _, record in segment.sessions:
                self.add_caller(record.opening.client, record.opening.caller)
            if self.target is not None and self.target.key:
                self._look_for_item(segment.machine)
        self.has_loaded = chunk.following is None

    def _look_for_item(self, piece: bytes) -> None:
        target = self.target
        assert target is not None
        for name, part in parts_in(piece) if target.sort is Sort.CELL or target.key in piece else ():
            if name == target.container:
                self._value = next((value.copy() for key, value in pairs_in(target.sort, part) if bytes(key) == target.key), self._value)

    def load(self, snapshot: Snapshot) -> None:
        """Take the checkpoint with which another snapshot begins."""
        for chunk in (record for record in snapshot if isinstance(record, StoredChunk)):
            self.add(chunk)
            if self.has_loaded:
                return

    def state_at(self, point: Point) -> State | None:
        """The item in the checkpoint that has just ended; None if no item is selected."""
        self.has_loaded = False
        if self.target is None or not self.target.key:
            return None
        return State(point, Change(self.target.container, Raw(self.target.key), self._value), self.configuration.description)

    # Entries

    def selected(self, effect: Effect) -> dict[int, list[Change]]:
        """See `Written`."""
        found: dict[int, list[Change]] = {}
        if (target := self.target) is None or not effect.changes:
            return found
        changes = decode_changes(effect.changes)
        indices = chain.from_iterable(repeat(index, count) for index, count in enumerate(effect.counts or [len(changes)]))
        for index, change in zip(indices, changes, strict=True):
            if target.container in ("", change.name) and target.key in (b"", bytes(change.key)) and not change.name.endswith(HELD_SUFFIX):
                found.setdefault(index, []).append(change)
        return found

    def add_caller(self, client: Address, name: str) -> None:
        if self._callers.setdefault(client, name) != name:
            self._callers[client] = None

    def caller_of(self, request: Request, position: int) -> str:
        """A client chooses its address, so only the session tells two names at one address apart."""
        if (name := self._callers.get(request.client)) is not None:
            return name
        return entry.caller if (entry := self._entry_at(position)) else ""

    def is_refused(self, position: int) -> bool:
        """Whether an entry lacks an effect because it was never executed. After one that was, all others count as executed too."""
        self._lacks_effects = self._lacks_effects or (entry := self._entry_at(position)) is None or entry.results is not None
        return not self._lacks_effects

    def _entry_at(self, position: int) -> Entry | None:
        entry = next((each for each in self._entries if each.position >= position), None)
        return entry if entry and entry.position == position else None
