"""The gate's tables cover the messages of each protocol."""

from importlib import import_module

import pytest

from stretto.catalog import protocol, protocol_names
from stretto.core.node import Message
from stretto.replication.gate import PEER_RULES, Rules
from stretto.replication.replica import Replica

NOT_FOR_REPLICAS = {
    "BeginReply",
    "NonceReply",
    "UpgradeReply",
    "TransferReply",
    "ReconfigureReply",
    "JoinReply",
    "ResultReply",
    "QueryReply",
    "Published",
    "WaitingReply",
    "DataReply",
    "Delay",
    "Reply",
    "SpeculativeReply",
    "AdaptiveReply",
    "NoPaxosReply",
    "OpenSession",
    "WrongCluster",
    "Origin",
}


def rules_of(name: str) -> Rules:
    """The whole table of a protocol."""
    package = import_module(f"stretto.protocols.{name.removesuffix('-batched')}.replica")
    (replica,) = (
        found
        for found in vars(package).values()
        if isinstance(found, type) and issubclass(found, Replica) and not found.__abstractmethods__
    )
    return replica.rules


@pytest.mark.parametrize("name", [name for name in protocol_names() if name != "unreplicated"])
def test_no_protocol_overrides_a_shared_rule(name: str) -> None:
    assert PEER_RULES.items() <= rules_of(name).items()


@pytest.mark.parametrize("name", protocol_names())
def test_every_message_for_a_replica_has_a_rule(name: str) -> None:
    rules: set[type[Message]] = set(rules_of(name))
    only_sent = {"Entries", "EffectsChunk", "CheckpointChunk"} if name == "unreplicated" else set()  # to backups
    assert {kind.__name__ for kind in set(protocol(name).message_types) - rules} - NOT_FOR_REPLICAS - only_sent in (set(), {"Request"})
    assert rules <= set(protocol(name).message_types)
