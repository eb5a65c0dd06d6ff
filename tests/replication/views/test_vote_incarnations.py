"""Which incarnations the votes for a view admit."""

from stretto.replication.messages import DoViewChange
from stretto.replication.rsm.log import EMPTY_HASH
from stretto.replication.views.merge import admitted_incarnations


def test_an_incarnation_is_admitted_only_if_every_voter_knew_of_it():
    known = {0: (2, 1, 3), 1: (1, 1, 3)}
    votes = {voter: DoViewChange(incarnations, 1, 0, 0, EMPTY_HASH, 0, ()) for voter, incarnations in known.items()}
    assert admitted_incarnations(votes) == (1, 1, 3)
