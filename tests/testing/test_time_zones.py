"""`check_service` repeats calls in another time zone."""

from datetime import datetime

import pytest

import stretto
from stretto.testing import check_service

NAIVE = datetime(2030, 1, 1)


class Deadlines(stretto.Service):
    @stretto.operation
    def deadline(self) -> float:
        return NAIVE.timestamp()


@pytest.mark.processes
def test_the_timestamp_of_a_naive_datetime_fails_the_check():
    with pytest.raises(AssertionError, match=r"(?s)time zone.*name a zone"):
        check_service(Deadlines, max_examples=3)


class Quota(stretto.Service):
    def __init__(self) -> None:
        self.since = stretto.Cell[float](0.0)

    @stretto.operation
    def reset(self) -> None:
        self.since.value = NAIVE.timestamp()


@pytest.mark.processes
def test_local_time_in_the_state_fails_with_the_last_operation_and_the_remedy():
    with pytest.raises(AssertionError, match=r"operation 1 leaves another state .*\n  1\. reset.*\nInstead of local time, name a zone"):
        check_service(Quota, max_examples=3)
