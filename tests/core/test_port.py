"""The defaults that a host's port inherits."""

from random import Random

from stretto.core.node import Port
from stretto.runtime.host.node_host import NodeHost
from stretto.testing import RecordingPort


class BarePort(Port):
    def __init__(self):
        self.random = Random(1)


def test_secrets_of_a_real_host_do_not_come_from_the_seeded_generator():
    assert BarePort().secret_bytes(16) != BarePort().secret_bytes(16)
    assert NodeHost.secret_bytes is Port.secret_bytes


def test_secrets_of_a_seeded_port_repeat_and_leave_its_generator_alone():
    port = RecordingPort(seed=1)
    assert port.secret_bytes(16) == RecordingPort(seed=1).secret_bytes(16)
    assert port.random.random() == Random(1).random()
