"""What a removed member does with its data when it becomes a member again."""

from contextlib import closing
from dataclasses import replace

import pytest

from stretto.core.membership import Membership
from stretto.core.protocol import Start
from stretto.core.state_machine import NullMachine
from stretto.protocols.adaptive import ADAPTIVE
from stretto.replication.records import EpochBegan
from stretto.runtime.disk import Disk
from stretto.runtime.epochs import LastEpoch
from stretto.runtime.files import DirectoryFiles
from stretto.runtime.local_cluster import loopback_config
from stretto.runtime.observer import Observer
from stretto.runtime.replica import _Member
from stretto.storage.format import Identity
from stretto.storage.store import Store

PLACE = ("127.0.0.1", 1)


@pytest.mark.parametrize("life", [b"same", b"restored"])
def test_records_of_another_life_are_gone_before_the_epoch_of_the_same_number_begins(life, tmp_path, monkeypatch):
    config, record = loopback_config(3, "adaptive", "stretto.apps.kv:KeyValueStore", durability="disk"), EpochBegan(1, True)
    owner = config.data_digest(), 0
    with closing(DirectoryFiles(tmp_path)) as files:
        store = Store(files, Identity(*owner, ADAPTIVE.data_name), ADAPTIVE.record_types)
        store.append(record)
        store.sync()
    left = LastEpoch(Membership(2, b"", b"same", config.places, (1, 1, 1), 0, 9, b""), 0, owner, PLACE)
    joined = Membership(1, b"", life, (PLACE,), (1,), 0, 5, b"")
    monkeypatch.setattr(Observer, "join", lambda self, runner, config, start, disk: (config, replace(start, membership=joined)))
    with closing(_Member(ADAPTIVE, NullMachine, PLACE, tmp_path, None, left, None, None)) as member:
        _, start = member.join(None, config, member.open(config, Start(), repair=False))
    with closing(Disk(tmp_path, ADAPTIVE, config, 0)) as disk:
        assert list(start.records) == disk.take_records() == ([record] if life == b"same" else [])
