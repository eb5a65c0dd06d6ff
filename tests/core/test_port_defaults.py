"""The secrets that a host's port supplies."""

from random import Random
from types import SimpleNamespace

import pytest

from stretto.core.node import Port
from stretto.runtime.host.node_host import NodeHost
from stretto.testing import RecordingPort


class BarePort(Port):
    pass


def test_secrets_of_a_real_host_do_not_come_from_the_seeded_generator():
    assert NodeHost.secret_bytes(SimpleNamespace(random=Random(1)), 16) != NodeHost.secret_bytes(SimpleNamespace(random=Random(1)), 16)


def test_a_host_must_supply_its_own_secrets():
    with pytest.raises(TypeError, match="secret_bytes"):
        BarePort()


def test_secrets_of_a_seeded_port_repeat_and_leave_its_generator_alone():
    port = RecordingPort(seed=1)
    assert port.secret_bytes(16) == RecordingPort(seed=1).secret_bytes(16)
    assert port.random.random() == Random(1).random()
