"""What a process does to conserve its address space under `ulimit`."""

import subprocess
import sys

import pytest

from stretto.runtime.system import address_space
from stretto.runtime.system.memory_limits import Limit

MIB = 1 << 20

PRELUDE = """
import threading, time, msgspec, os
from stretto.runtime.system.address_space import prepare_for_ulimit, reserve_stacks
from stretto.runtime.system.memory_limits import process_size
from stretto.runtime.system.threads import aside, side_by_side
"""
SIX_THREADS = """
sizes = [process_size().virtual_bytes]
reserve_stacks()
while len(os.listdir("/proc/self/task")) > 1:
    time.sleep(0.01)
sizes.append(process_size().virtual_bytes)
side_by_side(threading.Barrier.wait, [threading.Barrier(6)] * 6)
print(sizes[1] - sizes[0], process_size().virtual_bytes - sizes[1])
"""
NESTED = """
prepare_for_ulimit()
for decode, opening in (msgspec.json.decode, b"["), (msgspec.json.decode, b'{"a":'), (msgspec.msgpack.decode, b"\\x91"):
    print(type(aside(lambda: decode(opening * 1_000_000)).exception()).__name__)
"""


def output_of(program):
    return subprocess.check_output(["prlimit", f"--as={1 << 40}", sys.executable, "-c", PRELUDE + program], text=True).split()


@pytest.mark.parametrize(("limits_mib", "expected"), [([], []), ([4_096], ["threads"]), ([4_096, 160], ["threads", "buffers"])])
def test_buffers_are_slowed_only_under_a_small_ulimit(monkeypatch, limits_mib, expected):
    tuned = []
    monkeypatch.setattr(address_space, "resource_limits", lambda: [Limit("", mib * MIB, 40 * MIB, is_virtual=True) for mib in limits_mib])
    monkeypatch.setattr(address_space, "_shrink_threads", lambda: tuned.append("threads"))
    monkeypatch.setattr(address_space, "_map_large_buffers", lambda: tuned.append("buffers"))
    address_space.prepare_for_ulimit()
    assert tuned == expected


@pytest.mark.processes
def test_six_later_threads_take_no_further_address_space():
    reserved, further = map(int, output_of(SIX_THREADS))
    assert reserved < 28 * MIB
    assert further < 2 * MIB


@pytest.mark.processes
def test_deeply_nested_input_does_not_overflow_a_smaller_stack():
    assert output_of(NESTED) == ["RecursionError"] * 3


@pytest.mark.processes
def test_a_program_keeps_the_stack_size_that_it_chose():
    assert output_of("threading.stack_size(16 << 20); prepare_for_ulimit(); print(threading.stack_size() >> 20)") == ["16"]
