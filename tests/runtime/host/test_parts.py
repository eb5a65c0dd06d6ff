"""Messages of a few datagrams between hosts with keys: which travel in parts, and which over streams."""

import pytest

from stretto.core.config import Limits
from stretto.replication.messages import QueryReply
from support.configurations import with_keys
from support.hosting import Note, local_config


def streamed(*nodes):
    return [node.port.metrics()["stream_frames_sent"] for node in nodes]


async def acquainted(hosting):
    """Three replicas that echo, and a client that has had an echo of each."""
    replicas, client = [hosting.replica(index) for index in range(3)], hosting.client()
    for replica in replicas:
        replica.reaction = replica.port.send
    client.port.multicast(Note(0))
    await hosting.until(lambda: len(client.got) == 3)
    client.got.clear()
    return replicas, client


@pytest.mark.parametrize(("has_keys", "size", "streams"), [(True, 2_000, 0), (True, 5_500, 0), (True, 6_000, 1), (False, 2_000, 1)])
def test_a_few_kilobytes_need_no_stream_with_keys(play, tmp_path, has_keys, size, streams):
    async def scenario(hosting):
        replicas, client = await acquainted(hosting)
        client.port.multicast(Note(1, bytes(size)))
        await hosting.until(lambda: len(client.got) == 3)
        assert sorted(client.got) == [(index, Note(1, bytes(size))) for index in range(3)]
        assert streamed(client, *replicas) == [3 * streams, streams, streams, streams]

    play(with_keys(local_config(3), tmp_path) if has_keys else local_config(3), scenario)


def test_a_burst_sends_only_its_first_kilobytes_in_parts(play, tmp_path):
    async def scenario(hosting):
        replicas, client = await acquainted(hosting)
        replicas[0].reaction = lambda source, note: None
        for number, size in enumerate((10, 2_000, 10, 2_000, 2_000, 10), 1):
            client.port.send(0, Note(number, bytes(size)))
        await hosting.until(lambda: len(replicas[0].got) == 7)
        assert (sorted(replicas[0].numbers()), streamed(client)) == (list(range(7)), [1])

    play(with_keys(local_config(3), tmp_path), scenario)


def test_a_frame_that_waits_for_a_connection_survives_a_later_introduction(play, tmp_path):
    """The introduction names a higher number than the waiting frame had."""

    async def scenario(hosting):
        replica, client = hosting.replica(0), hosting.client()
        replica.reaction = lambda source, note: replica.port.send(source, Note(1, bytes(20_000)))
        channels = client.port.transport.encryption.channels
        take = channels._on_introduction
        channels._on_introduction = lambda *_: setattr(channels, "_on_introduction", take)  # the first one is lost
        client.port.send(0, Note(0))
        await hosting.until(lambda: client.got or client.port.transport.refused["sealed frame that came before"])
        assert client.numbers() == [1]

    play(with_keys(local_config(1), tmp_path), scenario)


@pytest.mark.parametrize(("size", "needed"), [(4_000, [3]), (1_400, [1, 2, 3])])
def test_a_whole_result_supersedes_earlier_replies_but_a_full_datagram_does_not(size, needed):
    replies = [QueryReply(0, number, 0, b"", (bytes(size),)) for number in (1, 2, 3)]
    assert [reply.number for reply in replies if not replies[-1].supersedes(reply, Limits().max_datagram_bytes)] == needed


def test_a_datagram_that_is_too_large_for_a_client_waits_for_its_connection(play, tmp_path):
    async def scenario(hosting):
        (replica, *_), client = await acquainted(hosting)

        def echo_by_a_narrow_path(source, note):
            replica.port.transport.limit_datagrams(source, 600)
            replica.port.send(source, note)

        replica.reaction = echo_by_a_narrow_path
        client.port.send(0, Note(1, bytes(1_000)))
        await hosting.until(lambda: client.got or replica.port.metrics()["stream_frames_dropped"])
        assert (client.numbers(), streamed(replica)) == ([1], [1])

    play(with_keys(local_config(3), tmp_path), scenario)
