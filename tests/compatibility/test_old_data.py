"""What clusters of earlier commits have on disk opens whole, and goes on. The code of those commits made the archives, by `old_data.py`."""

import json
import os
import re
import shutil
import subprocess
import sys
import tomllib
from contextlib import ExitStack, contextmanager, suppress
from datetime import datetime
from pathlib import Path

import msgspec
import old_batteries
import old_prices_v1
import old_shop
import old_tickets
import old_timers
import old_workshop
import pytest
from old_data import (
    CHECKPOINT_OPERATIONS,
    COMMITS,
    GROUPS,
    OTHERS,
    RECEIPTS,
    REDIS_READS,
    commands,
    connected,
    contents,
    protocols_of,
    service_as,
    unpacked,
)
from old_payments import Payments
from old_prices import Prices
from old_receipts import Receipts
from old_service import Everything

import stretto
from stretto.apps.kv import KeyValueStore
from stretto.cli.main import run
from stretto.core.config import HistorySettings
from stretto.redis.store import RedisStore
from stretto.runtime.datadir import history
from stretto.runtime.datadir.history_layout import snapshots_in
from stretto.runtime.local.cluster import LocalCluster, in_service
from stretto.testing import read_backup
from support.waiting import wait_for

pytestmark = [pytest.mark.processes, pytest.mark.grid(in_ci=None)]


def recordings(*names):
    """Run a test for each commit that has recorded one of these clusters."""
    return pytest.mark.parametrize("archive", [f"{commit}-{name}.tar.xz" for name in names for commit in OTHERS[name][0]])


def sources(folder):
    """The values of `restore` for a recorded cluster. One test tries both, since they need the same ports."""
    return [False, True] if (folder / "backup").exists() else [False]


def prepare_restore(folder):
    """Remove the data, and allow a new cluster without keys if the recorded one had none."""
    for data in folder.glob("replica-*.data"):
        shutil.rmtree(data)
    file = folder / "cluster.toml"
    if not tomllib.loads(text := file.read_text()).keys() & {"keys", "security"}:
        file.write_text(f'security = "none"\n{text}')


@contextmanager
def started(folder, restore=False):
    """A client of the cluster in a folder, which starts from its data directories or, with `restore`, from its backup alone."""
    if restore:
        prepare_restore(folder)
    cluster = LocalCluster(folder)
    try:
        cluster.start(restore=folder / "backup" if restore else None)
        with stretto.connect(cluster.file) as client:
            yield client
    finally:
        cluster.stop()


OF_AN_EARLIER_PYTHON = ("af12ce3b", "2ecfb0f4", "ec8c54a0")
"""The releases that have recorded their Python, which was 3.11."""


def accept_new_python(folder, monkeypatch):
    """The log has calls without effects that no stored digest confirms. Take the step that the refusal names."""
    with pytest.raises(stretto.StrettoError, match=r"previously Python 3\.11") as refusal, started(folder):
        pass
    monkeypatch.setenv(*re.search(r"(STRETTO_ACCEPT_EDIT)=(\w+)", str(refusal.value)).groups())


@pytest.mark.thorough
def test_a_replica_that_was_behind_when_its_data_was_converted_copies_that_of_the_others(tmp_path):
    """The others have a later checkpoint, so they are of another life."""
    cluster = LocalCluster(unpacked("e079fa5-behind.tar.xz", tmp_path))
    try:
        cluster.start()
        wait_for(lambda: in_service(cluster.status()[2]["metrics"]), "replica 2 has recovered")
        assert len(list(tmp_path.glob("replica-2.data.damaged-*"))) == 1
        cluster.end(0)
        with stretto.connect(cluster.file) as client:  # so replica 2 is needed
            expected = contents() | {b"later-%03d" % number: b"value" for number in range(CHECKPOINT_OPERATIONS)}
            assert dict(client.service(KeyValueStore).scan(b"", 1000)) == expected
    finally:
        cluster.stop()


@pytest.mark.grid(in_ci=5)
@pytest.mark.processes
@pytest.mark.parametrize(
    ("commit", "protocol"),
    [
        pytest.param(commit, protocol, marks=[pytest.mark.thorough] if protocol != "adaptive" else [])
        for commit in COMMITS
        for protocol in protocols_of(commit)
    ],
)
def test_a_cluster_of_an_earlier_commit_goes_on(commit, protocol, tmp_path):
    folder = unpacked(f"{commit}-{protocol}.tar.xz", tmp_path)
    expected = contents()
    for start in range(2):
        with started(folder) as client:
            store = client.service(KeyValueStore)
            assert dict(store.scan(b"", 1000)) == expected
            for number in range(100):
                store.put(b"new-%d-%03d" % (start, number), b"value")
                expected[b"new-%d-%03d" % (start, number)] = b"value"
            assert dict(store.scan(b"", 1000)) == expected
    if (folder / "backup").exists():
        with started(folder, restore=True) as client:
            assert dict(client.service(KeyValueStore).scan(b"", 1000)) == contents()


@pytest.mark.thorough
@recordings("keys")
def test_a_cluster_with_keys_goes_on_and_a_new_one_begins_with_its_backup(archive, tmp_path):
    for restore in sources(unpacked(archive, tmp_path)):
        with started(tmp_path, restore) as client:
            store = client.service(KeyValueStore)
            assert dict(store.scan(b"", 1000)) == contents()
            store.put(b"new", b"value")


@pytest.mark.thorough
@recordings("replaced")
def test_data_and_backup_open_after_a_membership_change(archive, tmp_path):
    for restore in sources(unpacked(archive, tmp_path)):
        if restore:
            (tmp_path / "first.toml").replace(tmp_path / "cluster.toml")
        with started(tmp_path, restore) as client:
            store = client.service(KeyValueStore)
            assert dict(store.scan(b"", 1000)) == contents() | {b"after the change": b"value"}
            store.put(b"new", b"value")


@pytest.mark.thorough
@recordings("killed")
def test_what_was_answered_before_a_power_failure_is_there(archive, tmp_path):
    """The replicas ended at different positions, and had not committed all of it."""
    with started(unpacked(archive, tmp_path)) as client:
        found = dict(client.service(KeyValueStore).scan(b"", 1000))
        assert [key for key in (tmp_path / "written").read_text().split() if key.encode() not in found] == []


@pytest.mark.processes
@recordings("service")
def test_a_service_has_what_its_containers_held(archive, tmp_path):
    for restore in sources(unpacked(archive, tmp_path)):
        with started(tmp_path, restore) as client:
            service = client.service(Everything)
            assert msgspec.msgpack.encode(service.all()) == (tmp_path / "answers").read_bytes()
            assert service.note(1000) == sum(range(CHECKPOINT_OPERATIONS + 10)) + 1000


@pytest.mark.thorough
@recordings("shop")
def test_dataclasses_and_dicts_of_an_upgraded_service_keep_their_contents_and_order(archive, tmp_path, monkeypatch):
    unpacked(archive, tmp_path)
    if archive.startswith(OF_AN_EARLIER_PYTHON):
        accept_new_python(tmp_path, monkeypatch)
    for restore in sources(tmp_path):
        with started(tmp_path, restore) as client:
            shop = client.service(old_shop.Shop)
            assert repr(shop.all()) == (tmp_path / "answers").read_text()
            assert shop.add(100, {"tea": 1}).note == "tea"


@pytest.mark.thorough
@recordings("timers")
def test_timers_and_normalized_records_are_kept_and_timers_fire(archive, tmp_path, monkeypatch):
    unpacked(archive, tmp_path)
    if archive.startswith(OF_AN_EARLIER_PYTHON):
        accept_new_python(tmp_path, monkeypatch)
    for restore in sources(tmp_path):
        with started(tmp_path, restore) as client:
            seats = client.service(old_timers.Seats)
            assert repr(seats.all()) == (tmp_path / "answers").read_text()
            assert seats.progress()[1] == 1
            seats.expire_now(3)
            wait_for(lambda seats=seats: seats.all()[1][-1] == 3, "the timer has fired")


def check_workshop(folder):
    for restore in sources(folder):
        with started(folder, restore) as client:
            workshop = client.service(old_workshop.Workshop)
            assert repr(old_workshop.read(workshop)) == (folder / "answers").read_text()
            wait_for(lambda: run(["upgrade", "--cluster", "--config", str(folder / "cluster.toml")]) == 0, "the cluster version rises")
            assert workshop.take_job("failing/dead", 1_000).value == b"fails"
            workshop.note(1, 0)
            wait_for(lambda workshop=workshop: 1 not in dict(workshop.all_notes()[0]), "the timer has fired")


@pytest.mark.thorough
@recordings("workshop-stopped")
def test_timers_and_jobs_are_kept_and_go_on_at_the_newest_cluster_version(archive, tmp_path):
    check_workshop(unpacked(archive, tmp_path))


@pytest.mark.thorough
@recordings("workshop-killed")
def test_after_a_crash_stored_write_digests_refuse_an_edit_and_timers_and_jobs_go_on(archive, tmp_path, monkeypatch):
    """One test does both, since they need the same ports."""
    folder = unpacked(archive, tmp_path / "edited")
    (tmp_path / "old_workshop.py").write_text(Path(old_workshop.__file__).read_text().replace(*old_workshop.EDIT))
    with monkeypatch.context() as patch:
        patch.chdir(tmp_path)  # forked replicas import from their working directory first
        with pytest.raises(stretto.StrettoError, match="STRETTO_ACCEPT_EDIT"), started(folder):
            pass
    with started(folder) as client:
        assert repr(old_workshop.read(client.service(old_workshop.Workshop))) == (folder / "answers").read_text()
    check_workshop(unpacked(archive, tmp_path / "unedited"))


@pytest.mark.thorough
@recordings("tickets-stopped", "tickets-killed")
def test_stamped_calls_and_random_numbers_replay_as_they_ran(archive, tmp_path):
    for restore in sources(unpacked(archive, tmp_path)):
        with started(tmp_path, restore) as client:
            tickets = client.service(old_tickets.Tickets)
            guests, labels = tickets.all()
            assert repr((guests, labels)) == (tmp_path / "answers").read_text()
            wait_for(lambda: run(["upgrade", "--cluster", "--config", str(tmp_path / "cluster.toml")]) == 0, "the cluster version rises")
            guest = old_tickets.Guest("new")
            ticket = tickets.sell(guest)
            assert tickets.all() == (sorted([*guests, (ticket, guest)]), labels)


def check_listing(folder, capsys):
    """Today's listing begins with the recorded one. Returns both, the recorded one first."""

    def calls_in(listing):
        calls = [json.loads(line) for line in listing.splitlines()]
        for call in calls:
            call.pop("from", None)  # only release 0.8 lists it
        return [call | {"time": datetime.fromisoformat(call["time"])} for call in calls]  # a listing has the local time

    recorded = calls_in((folder / "calls").read_text())
    capsys.readouterr()
    assert run(["log", "calls", str(folder / "replica-0.data"), "--results", "--config", str(folder / "cluster.toml")]) == 0
    listed = calls_in(capsys.readouterr().out)
    assert listed[: len(recorded)] == recorded
    return recorded, listed


def check_history(folder, capsys):
    """The listing names the keys, and a rewind gives the state before the first call of the key `cron`."""
    recorded, listed = check_listing(folder, capsys)
    assert {call["key"] for call in recorded if "method" in call} == {"shop", "office", "cron"}

    data, config, rewound = str(folder / "replica-0.data"), ["--config", str(folder / "cluster.toml")], folder / "rewound.backup"
    mistake = next(call["position"] for call in recorded if call.get("key") == "cron")
    assert run(["backup", "rewind", data, str(rewound), "--before", str(mistake), *config]) == 0
    state = read_backup(rewound, old_tickets.Tickets)
    assert repr((list(state["guests"].items()), list(state["labels"].items()))) == (folder / "before").read_text()
    rewound.unlink()
    return listed


@recordings("history-stopped")
def test_a_folded_history_keeps_the_names_of_its_keys(archive, tmp_path, capsys, monkeypatch):
    data = unpacked(archive, tmp_path) / "replica-0.data"
    before = len(snapshots_in(data))
    monkeypatch.setattr(history, "_MIN_GAIN", 0)
    descriptor = os.open(data, os.O_RDONLY)
    try:
        kept = history.History(data, descriptor, HistorySettings())
        kept.code, kept.folds_edits = "later code", True
        while folded := kept._fold_one():
            kept._files.remove(folded.path)
    finally:
        os.close(descriptor)
    assert len(snapshots_in(data)) < before
    check_history(tmp_path, capsys)


@recordings("history-stopped", "history-killed")
def test_a_history_is_listed_with_its_keys_and_rewound_before_and_after_the_upgrade(archive, tmp_path, capsys):
    check_history(unpacked(archive, tmp_path), capsys)
    for restore in sources(tmp_path):
        with started(tmp_path, restore) as client:
            tickets = client.service(old_tickets.Tickets)
            assert repr(tickets.all()) == (tmp_path / "answers").read_text()
            wait_for(lambda: run(["upgrade", "--cluster", "--config", str(tmp_path / "cluster.toml")]) == 0, "the cluster version rises")
            ticket = tickets.sell(old_tickets.Guest("new"))
        if not restore:
            assert check_history(tmp_path, capsys)[-1]["result"] == ticket


def check_rewind_before_deployment(folder, capsys):
    """With the code that the deployment has replaced, a rewind gives the state before it."""
    recorded, _ = check_listing(folder, capsys)
    [position] = [call["position"] for call in recorded if call.get("event") == "deployment"]
    shutil.copy(old_prices_v1.__file__, folder / "old_prices.py")
    rewind = ["backup", "rewind", "replica-0.data", "rewound.backup", "--before", str(position)]
    subprocess.run([sys.executable, "-m", "stretto", *rewind], cwd=folder, check=True)
    state = read_backup(folder / "rewound.backup", old_prices_v1.Prices)
    prices = [(item, round(euros * 100), state["set_by"][item]) for item, euros in state["euros"].items()]
    assert repr(prices) == (folder / "before").read_text()
    for name in ("old_prices.py", "rewound.backup"):
        (folder / name).unlink()


@recordings("deployed", "deploying")
def test_a_deployment_converts_the_data_once_and_keeps_the_guard_and_the_history(archive, tmp_path, capsys):
    file = unpacked(archive, tmp_path) / "cluster.toml"
    check_rewind_before_deployment(tmp_path, capsys)
    for restore in sources(tmp_path):
        with started(tmp_path, restore), service_as(Prices, file, "shop") as shop, service_as(Prices, file, "reports") as reports:
            assert repr(reports.all()) == (tmp_path / "answers").read_text()
            wait_for(lambda: run(["upgrade", "--cluster", "--config", str(file)]) == 0, "the cluster version rises")
            shop.reprice("new", 1.5)
            with pytest.raises(stretto.NotPermitted):
                reports.reprice("new", 0.0)
            assert ("new", 150, "shop") in reports.all()
        if not restore:
            check_rewind_before_deployment(tmp_path, capsys)


@pytest.mark.thorough
@recordings("receipts-stopped", "receipts-killed")
def test_a_service_that_stores_the_clock_keeps_its_data_and_goes_on(archive, tmp_path):
    for restore in sources(unpacked(archive, tmp_path)):
        with started(tmp_path, restore) as client:
            client.call(Receipts.pay, RECEIPTS)
            assert client.call(Receipts.numbers) == list(range(RECEIPTS + 1))


@pytest.mark.thorough
@recordings("alarm")
def test_writes_that_a_memory_alarm_refused_stay_refused_and_the_alarm_clears(archive, tmp_path):
    def is_writable():
        with suppress(stretto.OutOfMemory):
            return store.increment(b"new") == 1

    for restore in sources(unpacked(archive, tmp_path)):
        with started(tmp_path, restore) as client:
            store = client.service(KeyValueStore)
            assert dict(store.scan(b"", 1000)) == contents()
            wait_for(is_writable, "the alarm has cleared")


@pytest.mark.thorough
@recordings("batteries")
def test_batteries_keep_their_state(archive, tmp_path):
    for restore in sources(unpacked(archive, tmp_path)):
        with started(tmp_path, restore) as client:
            service = client.service(old_batteries.Batteries)
            assert msgspec.msgpack.encode(old_batteries.read(service)) == (tmp_path / "answers").read_bytes()
            assert service.take_ids("orders") >= 10 * old_batteries.ROUNDS
            assert service.acquire_lock("new", 1_000)[0] > old_batteries.ROUNDS  # fencing tokens keep rising


@pytest.mark.thorough
@recordings("redis")
def test_a_redis_has_its_keys(archive, tmp_path):
    for restore in sources(unpacked(archive, tmp_path)):
        with started(tmp_path, restore) as client:
            store = client.service(RedisStore)
            assert store.run(commands(REDIS_READS))[0].reply == (tmp_path / "answers").read_bytes()
            assert store.run(commands("INCR number"))[0].reply == b":43\r\n"


@pytest.mark.thorough
@recordings("groups")
def test_a_store_over_groups_has_its_items(archive, tmp_path):
    for restore in sources(unpacked(archive, tmp_path) / GROUPS[0]):
        with ExitStack() as running:
            for name in GROUPS:
                running.enter_context(started(tmp_path / name, restore))
            store = running.enter_context(connected(tmp_path))
            if restore:
                store.mend(lost=True)
            with store.transaction() as items:
                assert [items[f"item {number}"] for number in range(20)] == list(range(20))
                assert items["sum"] == sum(range(20))
                items["sum"] = 0


@pytest.mark.thorough
@pytest.mark.processes
@recordings("payments")
def test_failed_call_stays_failed_in_directories_and_a_restore_warns_of_it(archive, tmp_path, capsys):
    with started(unpacked(archive, tmp_path)) as client:
        assert client.call(Payments.pay, 1, True) == 101
    prepare_restore(tmp_path)
    with LocalCluster(tmp_path):
        assert run(["cluster", "up", str(tmp_path), "--restore", str(tmp_path / "backup")]) == 0
    for output in (capsys.readouterr().err, (tmp_path / "replica-0.log").read_text()):
        assert "the restore executes 2 logged calls" in output
        assert "upgrading-older.md" in output
