"""A key-value cluster on a stage, and its re-creation."""

from acting import MS

from stretto import catalog
from stretto.apps.kv import KeyValueStore
from stretto.core.node import Client
from stretto.services.codec import ServiceCodec
from stretto.testing.stage import Stage

CODEC = ServiceCodec(KeyValueStore)
PROTOCOLS = [name for name in catalog.protocol_names() if name != "unreplicated"]


def recreate_cluster(stage: Stage, keep=lambda flight: True) -> None:
    """All replicas end, and are started for the first time again. What is in flight is lost."""
    for index in range(stage.config.n):
        stage.crash(index)
    stage.lose()
    for index in range(stage.config.n):
        stage.bootstrap(index)
    stage.run(50 * MS, keep)
    assert all(replica.metrics()["in_service"] for replica in stage.replicas)


def add(stage: Stage, client: Client, step: int) -> int:
    return stage.call(client, CODEC.encode("increment", (b"n", step)))
