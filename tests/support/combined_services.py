"""Several services in one, for tests."""

import stretto
from stretto.apps.kv import KeyValueStore
from stretto.batteries import Counters, Locks, Queues, RateLimits, Records
from stretto.transactions import TransactionalStore

Everything = stretto.combine(KeyValueStore, Counters, Locks, Queues, RateLimits, Records, TransactionalStore)
