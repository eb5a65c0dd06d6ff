"""A state that is loaded from a checkpoint takes hardly more memory than its values."""

import subprocess
import sys

import pytest

from stretto.apps.kv import KeyValueStore
from stretto.replication.rsm.checkpoint import Arrival
from stretto.replication.rsm.state import ReplicatedState
from stretto.runtime.system.memory_limits import process_size
from stretto.services.codec import ServiceCodec
from stretto.services.service import ServiceMachine

VALUE_BYTES, VALUES = 30_000, 2_000


def memory_per_loaded_byte():
    machine, codec = ServiceMachine(KeyValueStore), ServiceCodec(KeyValueStore)
    state = ReplicatedState(machine, 1, 1)
    state.set_cluster_id(bytes(16))
    for key in range(VALUES):
        machine.execute(codec.encode("put", [b"%d" % key, bytes(VALUE_BYTES)]), 1, 0)
    state.begin_with(bytes(16), [])
    chunks = list(state.checkpoints.pieces(saves_memory=True))
    arrival, before = Arrival(ServiceMachine(KeyValueStore)), process_size().anonymous_bytes
    for chunk in chunks:
        arrival.add(bytearray(chunk.data), chunk.following)  # a new buffer, as from a file
    return (process_size().anonymous_bytes - before) / (VALUES * VALUE_BYTES)


@pytest.mark.thorough
@pytest.mark.processes
def test_loading_leaves_few_holes_in_the_heap():
    """It needs a new process: values would fill the holes that other tests have left."""
    assert 0.5 < float(subprocess.check_output([sys.executable, __file__])) < 1.1


if __name__ == "__main__":
    print(memory_per_loaded_byte())
