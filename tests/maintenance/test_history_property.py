"""Histories of simulated clusters under faults: each acknowledged call is listed once or in a gap, and each rewind is exact."""

import os
import re
import shutil
from collections import Counter, defaultdict
from contextlib import contextmanager
from functools import partial
from itertools import count
from random import Random

import pytest

from stretto import Cell, Map, Service, StrettoError, operation
from stretto.catalog import protocol
from stretto.cli.shared.output import STDERR
from stretto.core.config import Limits
from stretto.core.state_machine import encode
from stretto.lab.simulation import run
from stretto.lab.simulation.disk import Disk
from stretto.lab.simulation.faults.base import Strength
from stretto.lab.simulation.spec import SimulationSpec
from stretto.maintenance.history import END, Entry, Gap, Listing, Point, Restore, Rewind, first_position_at, is_call
from stretto.maintenance.selection import Selection
from stretto.maintenance.snapshots import DirectoryHistory
from stretto.maintenance.story import State, Story, Written
from stretto.replication.records import effect_in, request_of
from stretto.replication.rsm.history_rules import HISTORY_RULES
from stretto.replication.rsm.state import ReplicatedState
from stretto.runtime.datadir.folding import end_log, ends_of, extend_log, is_continued, remove_superseded
from stretto.runtime.datadir.history_layout import UNFINISHED
from stretto.runtime.datadir.rewriting import Rewriter
from stretto.services.codec import ServiceCodec
from stretto.services.service import ServiceMachine
from stretto.storage.format import HEADER_BYTES
from stretto.storage.store import Store

SEEDS = int(os.environ.get("STRETTO_SEEDS", "2"))
FAULTS = {
    "crashes": ("loss", "reordering", "partition", "restart", "kill", "terminate", "power_cut"),
    "members": ("reordering", "kill", "member", "restore"),
}
FORMS = ["compressed", "stripped", "compressed and stripped", "as written"]


class Ledger(Service):
    def __init__(self) -> None:
        self.total = Cell[int](0)
        self.latest = Map[int, tuple[int, int, int]]()

    @operation
    def book(self, number: int) -> int:
        self.total.value = (31 * self.total.value + number) % 1_000_003
        self.latest[number % 5] = number, self.now_ns, self.random.getrandbits(30)
        return self.total.value


new_machine = partial(ServiceMachine, Ledger)


class Witness:
    """Notes what the replicas have committed, and writes each simulated disk with its history to a directory."""

    def __init__(self, root, monkeypatch):
        self.committed = defaultdict(dict)  # by cluster ID and position: the request, its results, and the state after it
        self.directories = {}  # with their cluster IDs
        self._root = root
        self._states = {}  # by the hash of the log
        self._snapshots = defaultdict(list)
        self._cluster_ids = {}
        append, commit, wipe = ReplicatedState.append, ReplicatedState.commit_up_to, Disk.wipe

        def appending(state, request, effect=None):
            results = append(state, request, effect)
            self._states[state.log.last_hash] = state.machine.snapshot()
            return results

        def committing(state, position, **options):
            if state.is_sealed and position == state.log.last:
                self._states[state.log.last_hash] = None  # a configuration runs only now
            if state.persist is not None:
                self._cluster_ids[state.persist.__self__.disk] = state.cluster_id
            for each in range(state.committed + 1, position + 1):
                found = state.log.entry_at(each), state.results_at(each), self._states.get(state.log.hash_at(each))
                self.committed[state.cluster_id].setdefault(each, found)
            commit(state, position, **options)

        def wiping(disk):
            self.write(disk)
            wipe(disk)

        def open_store(disk, **options):
            def keep(names):
                if store is not None:  # a start finds only removed files that a crash has brought back, and those were kept before
                    following = {name: disk.read(name)[:HEADER_BYTES] for name in disk.names() if name not in names}
                    self._snapshots[disk].append(({name: disk.read(name) for name in names}, following))

            store = None
            store = Store(disk, **options, keep=keep)
            return store

        monkeypatch.setattr(ReplicatedState, "append", appending)
        monkeypatch.setattr(ReplicatedState, "commit_up_to", committing)
        monkeypatch.setattr(Disk, "wipe", wiping)
        monkeypatch.setattr(run, "Store", open_store)

    def write(self, disk):
        snapshots, cluster_id = self._snapshots.pop(disk, []), self._cluster_ids.pop(disk, None)
        if cluster_id is None:
            return
        directory = self._root / str(len(self.directories))
        self.directories[directory] = cluster_id
        write_files(directory, {name: disk.read(name) for name in disk.names()} | {"cluster-id": cluster_id})
        for number, (files, following) in enumerate(each for each in snapshots if each[0]):
            path = directory / f"history/{number:010}-20270105T000000Z-20270105T000000Z"
            write_files(path, files | {"cluster-id": cluster_id})
            write_files(directory / "following", following)
            with opened(path) as snapshot, opened(directory / "following") as data:
                end_log(snapshot, data)
            shutil.rmtree(directory / "following")


def write_files(directory, files):
    directory.mkdir(parents=True)
    for name, content in files.items():
        (directory / name).write_bytes(content)


@contextmanager
def opened(directory):
    descriptor = os.open(directory, os.O_RDONLY)
    try:
        yield descriptor
    finally:
        os.close(descriptor)


class Shrinker:
    """Does to the snapshots of a directory what a replica might. `form` says how it rewrites them."""

    def __init__(self, descriptor, name, form):
        self._rewriter = Rewriter(descriptor, UNFINISHED, protocol(name).record_types, HISTORY_RULES)
        self._form = form
        self._ends = {}  # of the compressed ones

    def compress(self, snapshot):
        if "compressed" in self._form:
            with opened(snapshot) as files:
                self._ends[snapshot] = self._rewriter.compress(str(snapshot), ends_of(files), keeps_effects=True).ends
                remove_superseded(files)

    def fold(self, earlier, later):
        with opened(earlier) as first, opened(later) as second:
            if not is_continued(self._ends.get(earlier) or ends_of(first), self._ends.get(later) or ends_of(second)):
                return False
            if self._ends:
                self._ends[earlier] = self._rewriter.fold(str(earlier), str(later), 1 << 30).ends
            else:
                extend_log(first, second)
        shutil.rmtree(later)
        return True

    def strip(self, snapshot):
        if "stripped" in self._form:
            if self._ends:
                self._rewriter.compress(str(snapshot), self._ends[snapshot], keeps_effects=False)
            else:
                self._rewriter.strip(str(snapshot))
            with opened(snapshot) as files:
                remove_superseded(files)


def shrink(directory, name, form, random, seen):
    with opened(directory) as descriptor:
        shrinker, earlier = Shrinker(descriptor, name, form), None
        for snapshot in sorted(directory.glob("history/*")):
            shrinker.compress(snapshot)
            if random.random() < 0.1:
                shutil.rmtree(snapshot)
            elif earlier and random.random() < 0.6 and shrinker.fold(earlier, snapshot):
                seen["folds"] += 1
            else:
                earlier = snapshot
        for snapshot in sorted(directory.glob("history/*"))[:-1]:
            shrinker.strip(snapshot)


def simulate(name, faults, seed, root):
    """Returns the witness, and the result of each acknowledged call."""
    limits = Limits(checkpoint_operations=24, max_sessions=6)
    load = {"clients": 3, "sessions": 6, "operations": 200, "think_ns": 5_000_000, "fault_ns": 1_000_000_000}
    strengths = {fault: Strength(frequency=0.2, duration=0.3) for fault in faults if fault not in ("member", "restore", "reordering")}
    spec = SimulationSpec(name, **load, durability="disk", faults=faults, strengths=strengths, seed=seed, limits=limits)
    codec, numbers = ServiceCodec(Ledger), count()
    with pytest.MonkeyPatch.context() as monkeypatch:
        witness = Witness(root, monkeypatch)
        simulation = run.Simulation(spec, protocol(name), new_machine, lambda random: codec.encode("book", (next(numbers),)))
        assert simulation.run().violation is None
        for machine in simulation.world.machines.values():
            if machine.durable:
                if not machine.crashed:
                    machine._store.sync()  # the last commit positions
                witness.write(machine.disk)
    return witness, {call.operation: call.result for call in simulation.history if call.result is not None}


def listed(directory, since, machine=None):
    listing = Listing(since, END, machine)
    return [found for snapshot in DirectoryHistory(directory, None, STDERR).snapshots(since) for found in listing.read(snapshot)], listing


def rewound(directory, point):
    for snapshot in DirectoryHistory(directory, None, STDERR).snapshots(point, only_earlier=True):
        if position := first_position_at(snapshot, point):
            state = ReplicatedState.at_first(new_machine(), Limits())
            for chunk in Rewind(snapshot, position, new_machine).chunks():
                state.replay(chunk)
            assert (state.committed, state.sessions.records) == (position - 1, {})
            return position, state.machine.snapshot()
    return None


def verifiable(directory, position):
    """This position, or the earlier one that a refusal names. A recovering replica stores its fingerprint only after its first commit."""
    try:
        rewound(directory, Point(position))
    except StrettoError as error:
        return int(re.search(r"--before (\d+)$", str(error))[1])
    return position


def check_story(directory, entries, committed, random, seen):
    """The story of the cell has each call with an effect, and each of its values is the one that the replicas had at that position."""
    since = Point(random.choice([0, *(each.position for each in entries)]))
    story = Story(since, END, Selection("total", None))
    found = [*story.read(DirectoryHistory(directory, None, STDERR).snapshots(since))]
    calls = [each for each in entries if each.position >= since.position and each.results and is_call(each.request)]
    traced = [(each.position, each.time_ns, each.results) for each in calls if effect_in(each.request) and each.description]
    assert [(each.entry.position, each.entry.time_ns, each.entry.results) for each in found if isinstance(each, Written)] == traced
    assert story.untraced or len(traced) == len(calls)
    for each in found:
        if isinstance(each, State | Written):
            is_state = isinstance(each, State)
            position, change = (each.point.position, each.change) if is_state else (each.entry.position, each.changes[max(each.changes)][0])
            if (state := committed.get(position, (None,) * 3)[2]) is not None:
                (machine := new_machine()).restore(state)
                assert bytes(change.value) == encode(machine.service.total.value)
                seen["story values"] += 1


def check_directory(directory, committed, acknowledged, random, seen):
    """Returns the acknowledged calls that it lists, or reports as missing or as not known to be committed."""
    found, listing = listed(directory, Point(), new_machine)
    entries = [each for each in found if isinstance(each, Entry)]
    missing = [position for each in found if isinstance(each, Gap) for position in range(each.after.position + 1, each.last.position + 1)]
    first = min(committed)  # 2 after a restore
    assert sorted(position for position in [*missing, *(each.position for each in entries)] if position >= first) == [
        *range(first, listing.end.position + 1)
    ]
    calls = Counter()
    for entry in entries:
        request, results, _ = committed[entry.position]
        assert request_of(entry.request) == request
        if entry.configuration is None:
            assert entry.results == results
            for call, result in zip(request.operations, results or (), strict=False):
                calls[call] += 1
                assert acknowledged.get(call, result) == result
    assert all(times == 1 for call, times in calls.items() if call)

    def outline(entries):
        return [(each.position, each.time_ns, each.results is None) for each in entries if isinstance(each, Entry)]

    assert outline(listed(directory, Point())[0]) == outline(entries)
    for entry in random.sample(entries, min(3, len(entries))):
        for point in (Point(entry.position), Point(0, entry.time_ns)):
            later = [each for each in entries if point.is_reached(each.position, each.time_ns)]
            assert outline(listed(directory, point)[0]) == outline(later)
        if entry.position > first and (state := committed[entry.position - 1][2]) is not None:
            position = verifiable(directory, entry.position)
            if position != entry.position:
                seen["refusals"] += 1
                state = committed.get(position - 1, (None,) * 3)[2]
            if state is not None:
                assert rewound(directory, Point(position)) == (position, state)
                seen["rewinds"] += 1
    check_story(directory, entries, committed, random, seen)
    seen.update(type(each).__name__ for each in found)
    reported = [*(committed[position][0] for position in missing if position >= first), *listing.uncommitted]
    return {*calls, *(call for request in reported for call in request.operations)}


def check_run(name, kind, seed, root, seen):
    witness, acknowledged = simulate(name, FAULTS[kind], seed, root)
    random, accounted = Random(seed), set()
    for number, (directory, cluster_id) in enumerate(witness.directories.items()):
        shrink(directory, name, FORMS[(seed + number) % len(FORMS)], random, seen)
        accounted |= check_directory(directory, witness.committed[cluster_id], acknowledged, random, seen)
    assert acknowledged.keys() <= accounted


@pytest.mark.grid(in_ci=1)
@pytest.mark.thorough
@pytest.mark.parametrize(("name", "kind"), [("adaptive", "crashes"), ("adaptive", "members"), ("speculative", "crashes")])
def test_each_acknowledged_call_is_listed_once_or_in_a_gap_and_each_rewind_is_exact(name, kind, tmp_path):
    """STRETTO_SEEDS=100 tries more seeds."""
    seen = Counter()
    for seed in range(SEEDS):
        print(f"seed {seed}; to replay it, run this test with STRETTO_SEEDS={seed + 1}")
        check_run(name, kind, seed, tmp_path / str(seed), seen)
    assert all(seen[what] for what in (Entry.__name__, Gap.__name__, "rewinds", "folds", "story values"))
    assert seen["refusals"] < seen["rewinds"] / 4
    assert seen[Restore.__name__] or kind != "members"
