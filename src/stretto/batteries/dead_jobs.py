"""Counts the jobs of all dead queues, for a replica's metrics.

Dead queues lie scattered among the others, and an index of them would change the signature of `Queues`. So a scan skips from queue to
queue. A program may have a queue for each of its users, so a long scan is spread over several requests for the metrics.
"""

from __future__ import annotations

from typing import Any

from stretto.services.containers import SortedMap

DEAD = "/dead"
"""The suffix of the queue that receives the jobs which were tried too often."""

QUEUES_PER_STEP = 500


class DeadJobScan:
    """A scan of the ready jobs, which begins again when it has ended."""

    def __init__(self) -> None:
        self._progress = ("", 0)  # the lowest name of a queue that is still to be visited, and the dead jobs before it
        self._result = 0  # of the last whole scan

    def step(self, ready: SortedMap[tuple[str, int, int], Any]) -> int:
        """Visit some more queues, and return the latest count."""
        cursor, count = self._progress
        for _ in range(QUEUES_PER_STEP):
            found = ready.range((cursor,), limit=1)
            if not found:
                self._result, cursor, count = count, "", 0
                break
            (queue, _, _), _ = found[0]
            cursor = queue + "\0"
            if queue.endswith(DEAD):
                count += ready.count((queue,), (cursor,))
        self._progress = cursor, count
        return max(self._result, count)
