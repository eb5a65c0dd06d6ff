"""memory.py VALUE_BYTES REPLICAS: replicas under the shipped unit work at their memory limit, and the kernel kills nothing."""

import json
import os
import random
import sys
from contextlib import suppress
from itertools import batched, count
from pathlib import Path

from stores import BulkStore
from system import DATA_DISK, WAIT_S, cluster_toml, holds_within, log, oom_kills, sh, wait_for

import stretto
from stretto.core.config import load_config
from stretto.runtime.admin.metrics import metrics_or_none

MIB = 1 << 20
LIMIT_BYTES = 256 * MIB
SMALL_BYTES = 512  # Python's own allocator serves objects up to this size
DATA = Path("/var/lib/stretto")
SLICE = Path("/sys/fs/cgroup/system.slice/system-stretto.slice")


class Units:
    """A cluster with keys, deployed as in docs/how-to/deploy.md."""

    def __init__(self, replicas):
        self._addresses = [f"127.0.0.1:{7000 + index}" for index in range(replicas)]
        self._names = [f"stretto@{address}.service" for address in self._addresses]

    def deploy(self):
        Path("cluster.toml").write_text(cluster_toml("stores:BulkStore", len(self._names), 'keys = "cluster.keys"'))
        sh(f"""
            mkfs.ext4 -q {DATA_DISK}
            mount --mkdir {DATA_DISK} {DATA}
            cp /mnt/stores.py .
            runuser -u stretto -- stretto keys new cluster.keys
            sed -i 's/^MemoryMax=.*/MemoryMax={LIMIT_BYTES}/' /etc/systemd/system/stretto@.service
            systemctl start {" ".join(self._names)}
            runuser -u stretto -- stretto begin --timeout {WAIT_S}
        """)
        self.await_metric("memory_limit_bytes", LIMIT_BYTES)

    def restart(self):
        for name in self._names:
            sh(f"systemctl restart {name}")
            self.await_metric("status", "normal")

    def run_commands(self):
        """Run them in a replica's cgroup, as `kubectl exec` and `docker exec` do."""
        enter = f"echo $$ >{SLICE / self._names[0]}/cgroup.procs"
        status = json.loads(sh(f"{enter}; stretto status --json || [ $? = 1 ]"))  # 1: there are warnings
        assert status["warnings"], status
        sh(f"{enter}; stretto backup make {DATA}/full.backup; rm {DATA}/full.backup")

    def wipe_one(self):
        name = self._names[-1]
        sh(f"systemctl kill --signal KILL {name}; systemctl stop {name}; rm -r {DATA / self._addresses[-1]}; systemctl start {name}")
        self.await_metric("status", "normal")
        wait_for(lambda: self.metric("checkpoints_installed")[-1], "the wiped replica has fetched the state")

    def metric(self, name):
        """Its value at each replica; None for one that does not reply."""
        self.check_alive()
        config = load_config(Path("cluster.toml"))
        return [(metrics_or_none(config, index, 10) or {}).get(name) for index in range(config.n)]

    def await_metric(self, name, value):
        wait_for(lambda: set(self.metric(name)) == {value}, f"{name} is {value} at all replicas")

    def check_alive(self):
        assert not oom_kills(), "the kernel has killed a process"

    def anonymous_mib(self):
        stats = (dict(map(str.split, (SLICE / name / "memory.stat").read_text().splitlines())) for name in self._names)
        return [int(stat["anon"]) // MIB for stat in stats]

    def restarts(self):
        """How often systemd has restarted a replica after a failure."""
        return sum(map(int, sh(f"systemctl show --value --property NRestarts {' '.join(self._names)}").split()))


class Data:
    """The acknowledged values. Each call concerns half a megabyte of them."""

    def __init__(self, store, value_bytes, first_key=0):
        self._store = store
        self._value_bytes = value_bytes
        self._keys = []
        self._new_keys = count(first_key)

    @property
    def size(self):
        return len(self._keys) * self._value_bytes

    def fill(self):
        """Add values until the alarm refuses them. Returns `size`."""
        with suppress(stretto.OutOfMemory):
            for keys in self._batches(self._new_keys):
                self._store.add(keys, self._value_bytes)
                self._keys += keys
                assert self.size < LIMIT_BYTES, "there is no alarm"
        return self.size

    def delete(self, share):
        """Delete scattered values, which frees few whole pages."""
        random.Random(0).shuffle(self._keys)
        end = int(share * len(self._keys))
        for keys in self._batches(self._keys[:end]):
            self._store.delete(keys)
        del self._keys[:end]

    def verify(self):
        assert all(self._store.is_intact(keys, self._value_bytes) for keys in self._batches(self._keys))

    def _batches(self, keys):
        return map(list, batched(keys, MIB // 2 // self._value_bytes, strict=False))


def check(value_bytes, replicas):
    def passed(step):
        units.check_alive()
        assert not units.restarts()
        log(f"{step}: values take {data.size / LIMIT_BYTES:.0%} of the limit; anonymous MiB: {units.anonymous_mib()}")

    units = Units(replicas)
    units.deploy()
    with stretto.connect("cluster.toml") as cluster:
        store = cluster.service(BulkStore)
        data = Data(store, value_bytes)
        passed("deploy")
        data.fill()
        passed("fill")
        full_size = data.size
        assert full_size > LIMIT_BYTES / 3
        units.restart()
        passed("restart")
        if replicas > 1:
            units.wipe_one()
            passed("fetch")
        units.run_commands()
        passed("status and backup")
        data.delete(0.4)
        units.await_metric("memory_alarm", 0)
        passed("delete")
        # The backup's checkpoint keeps the deleted values until it expires, which takes a minute with the guest's timeouts.
        wait_for(lambda: data.fill() > 0.8 * full_size, "the deleted values' memory is used again")
        passed("refill")
        if value_bytes <= SMALL_BYTES:  # the worst case for a command: the gaps count as free, and no new value fits them
            data.delete(0.4)
            # A known limitation: during a checkpoint, these deletions can grow the heap so far that only a restart ends the alarm.
            if not holds_within(120, lambda: set(units.metric("memory_alarm")) == {0}):
                units.run_commands()
                passed("status and backup while the alarm stays")
                units.restart()
                units.await_metric("memory_alarm", 0)
            Data(store, 35_000, first_key=LIMIT_BYTES).fill()
            units.run_commands()
            passed("status and backup beside a fragmented heap")
        data.verify()
        passed("read back")


if __name__ == "__main__":
    os.chdir("/etc/stretto")
    try:
        check(*map(int, sys.argv[1:]))
    finally:
        sh("journalctl >/mnt/journal.log")
