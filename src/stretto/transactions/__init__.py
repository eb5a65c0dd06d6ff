"""Transactions over many groups: a store for a state that one cluster cannot carry.

A `Store` is made of clusters, each a group of replicas with a part of the keys:

    @transactional
    def transfer(accounts, source, target, amount):
        accounts[source] -= amount
        accounts[target] += amount

    with Store({"north": north, "south": south}) as store:
        transfer(store, "Ada", "Bob", 10)
"""

from stretto.services.combine import combine
from stretto.transactions.async_store import AsyncStore, AsyncTransaction
from stretto.transactions.directory import Directory, Places
from stretto.transactions.participant import Conflict, Participant
from stretto.transactions.repair import Mended, MendedRange
from stretto.transactions.resets import GroupReset
from stretto.transactions.steps import GroupUnavailable
from stretto.transactions.store import Store, Transaction
from stretto.transactions.transaction import BadTransaction
from stretto.transactions.transactional import transactional

TransactionalStore = combine(Directory, Participant)
"""The service that each group replicates: `stretto cluster init --service stretto.transactions:TransactionalStore`."""

__all__ = [
    "AsyncStore",
    "AsyncTransaction",
    "BadTransaction",
    "Conflict",
    "GroupReset",
    "GroupUnavailable",
    "Mended",
    "MendedRange",
    "Places",
    "Store",
    "Transaction",
    "TransactionalStore",
    "transactional",
]
