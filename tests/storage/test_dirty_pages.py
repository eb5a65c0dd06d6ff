"""Large files are synced while they are written, so that their dirty pages do not fill a cgroup."""

import os
from contextlib import closing
from itertools import pairwise, repeat

import pytest

from stretto.replication.messages import Request
from stretto.runtime.datadir.files import DirectoryFiles
from stretto.storage import backup

MIB = 1 << 20
CHUNK, CHUNKS = bytes(MIB - 1_000), 18


def write_checkpoint(directory):
    with closing(DirectoryFiles(directory)) as files:
        files.replace("large", repeat(CHUNK, CHUNKS))


def write_backup(directory):
    header = backup.Header("shop", "shop:Shop", "adaptive", "00", 1, 0)
    backup.write(directory / "large", header, repeat(Request(9, 1, 1, 0, 0, (CHUNK,)), CHUNKS))


@pytest.mark.parametrize("write", [write_checkpoint, write_backup])
def test_large_file_is_synced_every_8_mib(write, tmp_path, monkeypatch):
    synced_mib = {0}
    monkeypatch.setattr(os, "fsync", lambda descriptor: synced_mib.add(os.fstat(descriptor).st_size // MIB))
    write(tmp_path)
    assert [after - before for before, after in pairwise(sorted(synced_mib))] == [8, 8, 1]
