"""What clusters of earlier commits have on disk opens whole, and goes on. The code of those commits made the archives, by `old_data.py`."""

import shutil
import tarfile

import msgspec
import pytest
from old_data import CHECKPOINT_OPERATIONS, COMMITS, DATA, GROUPS, PROTOCOLS, REDIS_READS, commands, connected, contents
from old_service import Everything

import stretto
from stretto.apps.kv import KeyValueStore
from stretto.redis.store import RedisStore
from stretto.runtime.local_cluster import LocalCluster, in_service
from waiting import wait_for


def unpacked(archive, folder):
    with tarfile.open(DATA / archive) as files:
        files.extraction_filter = getattr(tarfile, "data_filter", None)  # Python 3.11.4 has it
        files.extractall(folder)
    return folder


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


@pytest.mark.parametrize(
    ("commit", "protocol"),
    [
        pytest.param(commit, protocol, marks=[pytest.mark.thorough] if protocol != "adaptive" else [])
        for commit in COMMITS
        for protocol in PROTOCOLS
    ],
)
def test_a_cluster_of_an_earlier_commit_goes_on(commit, protocol, tmp_path):
    cluster = LocalCluster(unpacked(f"{commit}-{protocol}.tar.xz", tmp_path))
    expected = contents()
    for start in range(2):
        try:
            cluster.start()
            with stretto.connect(cluster.file) as client:
                store = client.service(KeyValueStore)
                assert dict(store.scan(b"", 1000)) == expected
                for number in range(100):
                    store.put(b"new-%d-%03d" % (start, number), b"value")
                    expected[b"new-%d-%03d" % (start, number)] = b"value"
                assert dict(store.scan(b"", 1000)) == expected
        finally:
            cluster.stop()


@pytest.mark.thorough
def test_a_cluster_with_keys_goes_on_and_a_new_one_begins_with_its_backup(tmp_path):
    folder = unpacked("a670420-keys.tar.xz", tmp_path)
    for restore in (None, folder / "backup"):
        cluster = LocalCluster(folder)
        try:
            cluster.start(restore=restore)
            with stretto.connect(cluster.file) as client:
                store = client.service(KeyValueStore)
                assert dict(store.scan(b"", 1000)) == contents()
                store.put(b"new", b"value")
        finally:
            cluster.stop()
        for data in cluster.data:
            shutil.rmtree(data)


@pytest.mark.thorough
def test_what_was_answered_before_a_power_failure_is_there(tmp_path):
    """The replicas ended at different positions, and had not committed all of it."""
    cluster = LocalCluster(unpacked("e079fa5-killed.tar.xz", tmp_path))
    try:
        cluster.start()
        with stretto.connect(cluster.file) as client:
            found = dict(client.service(KeyValueStore).scan(b"", 1000))
            assert [key for key in (tmp_path / "written").read_text().split() if key.encode() not in found] == []
    finally:
        cluster.stop()


def test_a_service_has_what_its_containers_held(tmp_path):
    cluster = LocalCluster(unpacked("e079fa5-service.tar.xz", tmp_path))
    try:
        cluster.start()
        with stretto.connect(cluster.file) as client:
            service = client.service(Everything)
            assert msgspec.msgpack.encode(service.all()) == (tmp_path / "answers").read_bytes()
            assert service.note(1000) == sum(range(CHECKPOINT_OPERATIONS + 10)) + 1000
    finally:
        cluster.stop()


@pytest.mark.thorough
def test_a_redis_has_its_keys(tmp_path):
    cluster = LocalCluster(unpacked("a670420-redis.tar.xz", tmp_path))
    try:
        cluster.start()
        with stretto.connect(cluster.file) as client:
            store = client.service(RedisStore)
            assert store.run(commands(REDIS_READS))[0].reply == (tmp_path / "answers").read_bytes()
            assert store.run(commands("INCR number"))[0].reply == b":43\r\n"
    finally:
        cluster.stop()


@pytest.mark.thorough
def test_a_store_over_groups_has_its_items(tmp_path):
    folder = unpacked("a670420-groups.tar.xz", tmp_path)
    clusters = [LocalCluster(folder / name) for name in GROUPS]
    try:
        for cluster in clusters:
            cluster.start()
        with connected(folder) as store, store.transaction() as items:
            assert [items[f"item {number}"] for number in range(20)] == list(range(20))
            assert items["sum"] == sum(range(20))
            items["sum"] = 0
    finally:
        for cluster in clusters:
            cluster.stop()
