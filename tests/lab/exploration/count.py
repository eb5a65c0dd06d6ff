"""Prints how large small worlds of each protocol are. A change that only moves code leaves every line as it is.

Run it before and after such a change, and compare: `python tests/lab/exploration/count.py > before`.
"""

import sys
from hashlib import blake2b

import msgspec

from stretto import catalog
from stretto.lab.exploration.bounds import parse_bounds
from stretto.lab.exploration.search import Search
from stretto.lab.exploration.world import World

WORLDS = (
    ("memory", "clients=2,operations=1,views=2"),
    ("disk", "clients=1,operations=2,views=2,crashes=1"),
    ("memory", "clients=1,operations=1,views=3,timers=2,crashes=1"),
    ("disk", "clients=1,operations=2,views=2,timers=2,checkpoints=1"),
    ("disk", "clients=1,operations=1,views=2,starting=1,mistakes=1"),
    ("memory", "clients=1,operations=2,views=2,deadlines=1"),
)


def counts(protocol: str, durability: str, text: str, max_states: int) -> str:
    """What a search has reached, with a digest of the messages that were sent in it."""
    bounds = parse_bounds(text)
    if catalog.protocol(protocol).sequencer is not None:
        bounds = msgspec.structs.replace(bounds, sequencers=1)
    if protocol == "unreplicated":
        bounds = msgspec.structs.replace(bounds, replicas=1)
    world = World(catalog.protocol_for(bounds.config(protocol)), bounds, durability == "disk")
    search = Search(world, max_states)
    for _ in search.run():
        pass
    sent = blake2b(repr(sorted(repr(each) for each in world.nodes.messages)).encode(), digest_size=4).hexdigest()
    node_states, messages = len(world.nodes.states), len(world.nodes.messages)
    found = f", VIOLATION {search.found.violation}" if search.found else ""
    return f"{search.states} states, {search.transitions} transitions, {node_states} node states, {messages} messages {sent}{found}"


if __name__ == "__main__":
    most = int(sys.argv[1]) if sys.argv[1:] else 500
    for name in catalog.protocol_names():
        for durability, text in WORLDS:
            has_deadlines = name in ("adaptive", "speculative")
            if name != "multipaxos-batched" and (has_deadlines or "deadlines" not in text):  # batches are never larger than one here
                print(f"{name}, {durability}, {text}: {counts(name, durability, text, most)}", flush=True)
