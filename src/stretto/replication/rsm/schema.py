"""The schema: a checksum of the stored types, by which replicas agree on where in the log an edit of a record takes effect.

After a field is added by a stop and start, replicas hold equal values in different bytes. One that loads a record from a checkpoint
lacks the field, and one that replays the call that wrote it has the field. Their results and checkpoints would differ.

A replica cannot repair that by itself, at its start. Calls from before the stop must return what they did then, without the field, and a
replica that lagged at a power failure receives some of them only later.

So the configuration holds the schema, from cluster version 4 on. While a replica's code has another one, it stays behind the configuration
barrier, and compares no checkpoints. The leader proposes the new schema, and at that entry every replica *normalizes* its values. The
rise to version 4 sets the first schema, and so repairs what earlier edits have left.
"""

from __future__ import annotations

import msgspec

from stretto.core.cluster_version import SCHEMA_VERSION
from stretto.core.state_machine import StateMachine
from stretto.replication.messages import Configuration


def with_schema(configuration: Configuration, machine: StateMachine) -> Configuration:
    """The configuration, with the schema that this machine's code has at its versions."""
    schema_of = getattr(machine, "schema_checksum", None)  # each view asks, and `isinstance` with a protocol is slow
    if schema_of is None or configuration.cluster_version < SCHEMA_VERSION:
        return configuration
    return msgspec.structs.replace(configuration, schema=schema_of(configuration.version))


def is_edited(configuration: Configuration, machine: StateMachine) -> bool:
    """Whether this machine's code has other stored types than the configuration names."""
    return with_schema(configuration, machine).schema != configuration.schema
