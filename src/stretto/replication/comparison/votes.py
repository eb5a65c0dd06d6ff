"""Counting the votes on a state. A copy has the damage of its source, so it says no more about the state than that does."""

from collections import Counter
from collections.abc import Hashable, Iterable, Mapping

from stretto.replication.messages import SEVERAL


def independent_votes[Value: Hashable](values: Mapping[int, Value], copied_from: Mapping[int, int]) -> Counter[Value]:
    """Count the votes for each value. Replicas with the same value count once if their states were copied from the same origin.

    A replica whose state came from several others has no vote: any of them may have given it the damaged part.
    """
    origins = {(value, origin_of(member, copied_from)) for member, value in values.items()}
    return Counter(value for value, origin in origins if origin != SEVERAL)


def origin_of(member: int, copied_from: Mapping[int, int]) -> int:
    """The replica from which a member's state was originally copied; in a cycle of copies, the lowest replica on the way."""
    passed: list[int] = []
    while member not in passed and copied_from.get(member, member) != member:
        passed.append(member)
        member = copied_from[member]
    return min(passed) if member in passed else member


def listed(members: Iterable[int]) -> str:
    """The indices of these replicas, for a message."""
    return " and ".join(map(str, sorted(members)))
