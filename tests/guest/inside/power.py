"""One boot of the check of power cuts: start three replicas, look for the earlier writes, and write until the host cuts the power.

The host reads these lines: `lost COUNT`, `acknowledged COUNT`, and `cut` when the wanted moment has come.
"""

import argparse
import multiprocessing
import os
import signal
import sys
import time
from pathlib import Path
from zlib import crc32

from stores import Journal, value_of
from system import DATA_DISK, WAIT_S, cluster_toml, sh, wait_for

import stretto
from stretto.catalog import protocol_for, service
from stretto.core.config import load_config
from stretto.replication.rsm import checkpoint_policy
from stretto.runtime.admin.metrics import fetch_metrics, metrics_or_none
from stretto.runtime.server.replica import run_replica

DATA, CONFIG = Path("/srv"), Path("/etc/stretto/cluster.toml")

ARMED = Path("/dev/armed")
"""Exists while the replicas should ask for the cut in their next checkpoint. /dev is in memory."""

SIZES = (90, 90, 5_400, 90)
"""The values of one round of concurrent writes: below and above a disk block."""

MIN_WRITES, MAX_WRITES = 28, 2_000


def tell_host(line):
    os.write(sys.stdout.fileno(), f"{line}\n".encode())  # one write, since the replicas share the pipe


def value(key):
    return value_of(key, SIZES[key % len(SIZES)])


def cut_in_checkpoint(event, arguments):
    """An audit hook. It holds a replica that has written a checkpoint and not yet renamed it, so the cut cannot come too late."""
    if event == "os.rename" and str(arguments[0]).startswith("checkpoint") and ARMED.exists():
        tell_host("cut")
        time.sleep(WAIT_S)


def start_replicas(config, *, bootstrap):
    """Fork them, since a start of Python takes seconds here."""
    checkpoint_policy.BYTES_PER_OPERATION_READ = 1 << 30  # every checkpoint is written to the disk
    sys.addaudithook(cut_in_checkpoint)
    for index, address in enumerate(config.places):
        arguments = protocol_for(config), config, address, service(config.service)
        options = {"bootstrap": bootstrap, "data": DATA / str(index), "log": f"/mnt/replica{index}.log"}
        process = multiprocessing.get_context("fork").Process(target=run_replica, args=arguments, kwargs=options, daemon=True)
        process.start()
        yield process


def await_leader(config):
    """The leader's index, once all replicas serve."""
    wait_for(lambda: all((metrics_or_none(config, i, 10) or {}).get("status") == "normal" for i in range(config.n)), "all replicas serve")
    return fetch_metrics(config, 0, WAIT_S)["view"] % config.n


def write_round(cluster, first):
    calls = {key: cluster.start(Journal.write, key, value(key)) for key in range(first, first + len(SIZES))}
    for key, call in calls.items():
        call.result()
        tell_host(f"acknowledged {key + 1}")


def path_between(before, after):
    """The path that all writes between two readings of the leader's metrics took, or None."""
    if before["slow_path"] and after["slow_path"]:
        return "slow"
    return "fast" if not after["slow_path"] and before["delayed_requests"] == after["delayed_requests"] else None


def write_until_cut(cluster, config, leader, options):
    metrics = fetch_metrics(config, leader, WAIT_S)
    for written in range(0, MAX_WRITES, len(SIZES)):
        write_round(cluster, options.acknowledged + written)
        before, metrics = metrics, fetch_metrics(config, leader, WAIT_S)
        if written < MIN_WRITES or path_between(before, metrics) != options.path:
            ARMED.unlink(missing_ok=True)
        elif options.cut == "checkpoint":
            ARMED.touch()
        else:
            tell_host("cut")
    raise AssertionError(f"the moment for the cut has not come within {MAX_WRITES} writes")


def main(options):
    is_new = not options.acknowledged
    if is_new:
        sh(f"mkfs.{options.file_system} -q {DATA_DISK}")
    sh(f"ip link set lo up; mount -t {options.file_system} {DATA_DISK} {DATA}")
    if options.no_syncs:
        os.fdatasync = lambda descriptor: None
    CONFIG.write_text(cluster_toml("stores:Journal", 3, 'security = "none"\nlimits = { checkpoint_operations = 20 }'))
    config = load_config(CONFIG)
    replicas = list(start_replicas(config, bootstrap=is_new))
    leader = await_leader(config)
    with stretto.connect(CONFIG) as cluster:
        checksums = cluster.call(Journal.read)
        if lost := sum(checksums.get(key) != crc32(value(key)) for key in range(options.acknowledged)):
            tell_host(f"lost {lost}")
        elif options.cut:
            if options.no_syncs:  # replicas that lose even their bootstrap would never serve again
                os.sync()
            if options.path == "slow":  # there is no superquorum without this follower
                os.kill(replicas[leader - 1].pid, signal.SIGSTOP)
            write_until_cut(cluster, config, leader, options)


if __name__ == "__main__":
    parser = argparse.ArgumentParser()
    parser.add_argument("file_system")
    parser.add_argument("--acknowledged", type=int, required=True)
    parser.add_argument("--cut", choices=["writing", "checkpoint"])
    parser.add_argument("--path", choices=["fast", "slow"])
    parser.add_argument("--no-syncs", action="store_true")
    try:
        main(parser.parse_args())
    finally:
        for replica in multiprocessing.active_children():
            replica.kill()
