"""Logs as release 0.9 writes them."""

from stretto.replication.messages import Request
from stretto.replication.records import request_of


def without_effects(records):
    """These records, with bare entries. A start executes those."""
    return [request_of(record) if isinstance(record, Request) else record for record in records]


def crash_as_release_0_9(stage, *indices):
    for index in indices:
        stage.crash(index)
        stage.ports[index].records = without_effects(stage.ports[index].records)
