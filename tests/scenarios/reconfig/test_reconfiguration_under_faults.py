"""Random schedules of a cluster whose members change, with lost, repeated and late messages, and members that lose their state.

Each call adds 1 and gives the sum. So no two calls may have the same result, and none a smaller one than a call that ended before it began.
"""

from collections.abc import Sequence

import pytest

from support.kinds import all_if_thorough
from support.reconfiguration_walks import PLANS, WALKS, Walk


@pytest.mark.grid(in_ci=6)
@pytest.mark.thorough
@pytest.mark.parametrize("plan", PLANS, ids=str)
@pytest.mark.parametrize("name", all_if_thorough(["adaptive", "speculative"], "adaptive"))
@pytest.mark.parametrize("durable", [False, True], ids=["memory", "disk"])
def test_no_call_is_lost_or_repeated(name: str, plan: Sequence[Sequence[int]], durable: bool) -> None:
    for seed in range(WALKS):
        try:
            Walk(name, plan, seed, durable).run()
        except BaseException as error:
            error.add_note(f"seed {seed}")
            raise
