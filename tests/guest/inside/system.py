"""Helpers of the scripts that run in the guest. Those format disks and start units, so importing this fails on any other machine."""

import subprocess
import sys
import time
from pathlib import Path

if "User Mode Linux" not in Path("/proc/cpuinfo").read_text():
    sys.exit("this script runs only in the guest machine: use make test-guest")

DATA_DISK = "/dev/ubdb"

WAIT_S = 900

TIMEOUTS = f"""
[timeouts]
sync_patience_ms = 500
sync_interval_ms = 1000
sync_timeout_ms = 3000
retransmit_ms = 200
client_retransmit_ms = 4000
view_change_timeout_ms = 8000
leader_timeout_ms = 15000
request_timeout_ms = {WAIT_S * 1000}
"""
"""The end of a cluster.toml. System calls and page faults are very slow in the guest, and all replicas share one CPU."""


def sh(script):
    """The output of a shell script, which must succeed."""
    result = subprocess.run(["sh", "-ec", script], stdout=subprocess.PIPE, text=True, check=False)
    assert result.returncode == 0, f"{script}: exit status {result.returncode}\n{result.stdout}"
    return result.stdout


def succeeds(command):
    return subprocess.run(["sh", "-c", command], capture_output=True, check=False).returncode == 0


def holds_within(seconds, condition):
    deadline_s = time.monotonic() + seconds
    while not condition():
        if time.monotonic() >= deadline_s:
            return False
        time.sleep(2)
    return True


def wait_for(condition, what):
    assert holds_within(WAIT_S, condition), f"timed out waiting until {what}"


def log(message):
    """Print a message with the time since the boot."""
    print(f"{time.monotonic():5.0f} s  {message}")


def oom_kills():
    return int(dict(map(str.split, Path("/proc/vmstat").read_text().splitlines()))["oom_kill"])


def cluster_toml(service, replicas, settings):
    """The configuration of a cluster on disk. Replica i listens at port 7000 + i."""
    members = ", ".join(f'{{ host = "127.0.0.1", port = {7000 + index} }}' for index in range(replicas))
    return f'service = "{service}"\ndurability = "disk"\nreplicas = [{members}]\n{settings}\n{TIMEOUTS}'
