"""A loan: the data that another thread needs to make calls with one of a client's sessions.

    node                                        borrower
    lend() -> Loan  ------------------------->  sends requests, one at a time, and counts equal answers
    take_back(session, number)  <-------------  gives the session back,
    resume(request, done)       <-------------  or hands over a request that did not complete at once

The borrower completes a call only as the node would at the first transmission of its request: with the equal answers that `completes`
names. The borrower uses only the loan, and never calls the node.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import msgspec

from stretto.core.node import Address
from stretto.replication.messages import Results


class Loan(msgspec.Struct, frozen=True):
    """A session, with the `number` of its last request.

    - `client`: the address for answers;
    - `offset_ns`: how far the cluster's time is ahead of the boot clock; `until_ns`: the boot time at which that offset expires;
    - `wall_offset_ns`: how far the wall clock is ahead of the boot clock. A step ends the loan; see `stretto.replication.pauses`;
    - `n`: how many replicas there are; replica `view % n` leads a view;
    - `completes`: which equal answers complete a call, as (number of replicas, whether the leader is one of them);
    - `plain_results(answer)`: see `SessionClient.plain_results`.
    """

    session: int
    number: int
    client: Address
    offset_ns: int
    until_ns: int
    wall_offset_ns: int
    n: int
    completes: frozenset[tuple[int, bool]]
    plain_results: Callable[[Any], Results | None]
