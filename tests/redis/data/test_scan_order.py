"""The order of SCAN does not depend on how names came and went."""

from random import Random
from zlib import crc32

import pytest

from stretto.redis.data import scan_order
from stretto.redis.data.keyspace import Database
from stretto.redis.data.scan_order import ScanOrder


@pytest.mark.parametrize("checksums", [1, 5, 100, 1 << 32])
def test_scan_order_matches_sorting(monkeypatch, checksums):
    def checksum(name):
        return crc32(name) % checksums

    monkeypatch.setattr(scan_order, "_CHUNK", 4)
    monkeypatch.setattr(scan_order, "crc32", checksum)
    random, order, names = Random(checksums), ScanOrder(), set()
    for step in range(1_500):
        name = b"%d" % random.randrange(80)
        if name in names:
            order.remove(name)
            names.remove(name)
        elif step % 500 < 200:  # then nearly all go
            order.add(name)
            names.add(name)
        if step % 190 == 0:
            order = ScanOrder(names)
        expected = sorted((checksum(name), name) for name in names)
        assert order.at(range(len(names))) == [name for _, name in expected]
        assert list(order.onward(checksum(name))) == [pair for pair in expected if pair[0] >= checksum(name)]


def test_the_first_scan_of_a_database_sorts_nothing(monkeypatch):
    database = Database(None, lambda step: None, 0)
    for number in range(100):
        database.load(b"%d" % number, b"", None)
    monkeypatch.delattr(scan_order, "crc32")
    assert len(database.keys.page(0, 10)[1]) == 10
