"""A client on uvloop, whose transports and timers are not those of asyncio."""

import uvloop

import stretto
from stretto.apps.kv import KeyValueStore
from support.hosting import local_config


def test_datagrams_and_streams_carry_calls(processes):
    config = local_config(3, protocol="adaptive")
    processes(config)

    async def main():
        async with stretto.connect_async(config, request_timeout_ms=30_000) as cluster:
            store = cluster.service(KeyValueStore)
            assert [await store.increment(b"n") for _ in range(30)] == list(range(1, 31))
            await store.put(b"large", bytes(30_000))
            assert await store.get(b"large") == bytes(30_000)

    uvloop.run(main())
