"""Commands for a Redis store that runs in the test's process."""

import msgspec

from stretto.core.state_machine import encode
from stretto.redis.store import Answer, RedisStore
from stretto.services.service import ServiceMachine


def replies_of(version, *batches):
    """The replies to requests of commands, a second after each other, and the messages that they have published."""
    machine, replies = ServiceMachine(RedisStore), b""
    machine.change_version(version, 0, 0)
    for second, commands in enumerate(batches):
        words = [command.encode().split() if isinstance(command, str) else command for command in commands]
        result, _ = machine.execute(encode(("run", [(0, 2, words)])), (1_800_000_000 + second) * 1_000_000_000, 1)
        replies = msgspec.msgpack.decode(result, type=list[Answer])[0].reply
    return replies, [(channel, text) for channel, text, _ in machine.service.messages.values()]


def reply_of(version, script):
    return replies_of(version, [[b"EVAL", script, b"0"]])[0]
