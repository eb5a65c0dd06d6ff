"""An attribute says whether a failed call may have happened. The text does not, since it can quote the user's data."""

import pickle
import socket
from copy import copy

import pytest

import stretto
from stretto.client.http.wire import Failure


@pytest.mark.parametrize("text", ["Invalid enum value 'mail was not sent'", "the operation may have happened"])
@pytest.mark.parametrize(("may_have_happened", "outcome"), [(True, "unknown"), (False, "not_applied")])
def test_outcome_passes_through_the_gateway_whatever_the_text_says(text, may_have_happened, outcome):
    failure = Failure.of(stretto.ClusterOverloaded(text, may_have_happened=may_have_happened))
    assert failure.outcome == outcome
    error = failure.exception()
    assert (type(error), str(error), error.may_have_happened) == (stretto.ClusterOverloaded, text, may_have_happened)


def test_copied_and_pickled_errors_keep_their_outcome():
    error = stretto.RequestTimeout("late", may_have_happened=False)
    assert not copy(error).may_have_happened
    assert not pickle.loads(pickle.dumps(error)).may_have_happened


@pytest.mark.thorough
@pytest.mark.parametrize("scheme", ["http", "stretto"])
def test_call_has_not_happened_if_nobody_listens(scheme):
    with socket.socket() as reserved:
        reserved.bind(("127.0.0.1", 0))
        url = f"{scheme}://127.0.0.1:{reserved.getsockname()[1]}"
        with stretto.connect(url, request_timeout_ms=50) as cluster, pytest.raises(stretto.ClusterUnavailable) as caught:
            cluster.execute(b"operation")
    assert not caught.value.may_have_happened
