"""How much of a pipeline may travel as one operation.

A replica serves no other client during an operation, and thousands of scripts take seconds. But each further operation costs a round trip
and a disk sync, which would slow a pipeline of cheap commands. So a command batch is limited by the estimated cost of its commands.

A unit of cost is roughly a microsecond of a replica. A command costs one for each word, and a fixed amount by its name.
"""

from __future__ import annotations

from stretto.redis.resp.parser import Command

MAX_BATCH_COST = 30_000
"""The limit for a batch of several commands. It is half of the default leader timeout."""

_USUAL_COST = 20
_COSTS = {
    **dict.fromkeys((b"GET", b"SET", b"MGET", b"MSET", b"INCR", b"EXISTS", b"PING"), 0),
    **dict.fromkeys((b"EVAL", b"EVALSHA", b"EVAL_RO", b"EVALSHA_RO", b"FCALL", b"FCALL_RO"), 1_000),
}


def cost_of(command: Command) -> int:
    """The estimated cost of a command."""
    return _COSTS.get(command[0].upper(), _USUAL_COST) + len(command)


def surely_fit(commands: list[Command], names: set[bytes]) -> bool:
    """Whether the commands fit one batch even if each is of the most costly of their `names`. This is faster than adding up their costs."""
    if len(commands) == 1:
        return True
    return len(commands) * max([_COSTS.get(name, _USUAL_COST) for name in names]) + sum(map(len, commands)) <= MAX_BATCH_COST
