"""A message whose PUBLISH was answered reaches a subscriber before the answers that end or test its subscription."""

from contextlib import closing

import pytest
from gateways import config_of, gateway, serving
from oracle import Connection

pytestmark = pytest.mark.xdist_group("redis subscribers")


@pytest.fixture(scope="module")
def gateways(tmp_path_factory):
    with serving(config_of(1, protocol="unreplicated"), tmp_path_factory.mktemp("redis")) as first, gateway(first.cluster) as second:
        yield first, second


@pytest.mark.parametrize("protocol", [b"2", b"3"])
@pytest.mark.parametrize(
    ("kind", "later"),
    [(b"", b"UNSUBSCRIBE"), (b"P", b"PUNSUBSCRIBE"), (b"S", b"SUNSUBSCRIBE"), (b"", b"PING"), (b"", b"RESET"), (b"", b"QUIT")],
)
def test_no_command_overtakes_a_message(gateways, protocol, kind, later):
    for number in range(10):
        with closing(Connection(gateways[0].port)) as reader, closing(Connection(gateways[number % 2].port)) as writer:
            reader.call([b"HELLO", protocol])
            reader.call([kind + b"SUBSCRIBE", b"news"])
            writer.call([b"SPUBLISH" if kind == b"S" else b"PUBLISH", b"news", b"last words"])
            assert reader.call([later])[1][-1] == ("$", b"last words")
            assert "last words" not in str(reader.answer())


def test_subscribers_are_killed_by_their_type_in_any_case(gateways):
    with closing(Connection(gateways[1].port)) as reader:
        reader.call([b"SUBSCRIBE", b"news"])
        assert gateways[1].client().client_kill_filter(_type="PUBSUB") == 1
