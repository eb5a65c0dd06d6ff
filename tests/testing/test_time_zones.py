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
    with pytest.raises(AssertionError, match="time zone"):
        check_service(Deadlines, max_examples=3)
