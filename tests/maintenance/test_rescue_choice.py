import pytest

from stretto.maintenance.survivors import Survivor, best, log_of
from stretto.replication.messages import Request


def survivor(operations):
    """One that knows none of its entries to be committed or matched."""
    return Survivor((0, 0), 0, 0, log_of(bytes(16), [Request(1, 1, 1, 0, 0, (letter.encode(),)) for letter in operations]))


@pytest.mark.parametrize(
    ("logs", "kept"),
    [
        (["axyz", "ab", "ab", "ab", "ab"], "ab"),
        (["axyz", "abd", "abcc", "abd", "a"], "abd"),
        (["ab", "axy"], "axy"),
        (["a", "a", "abc"], "abc"),
    ],
)
def test_the_entries_that_most_survivors_have_are_kept(logs, kept):
    survivors = list(map(survivor, logs))
    assert best(survivors) is survivors[logs.index(kept)]
