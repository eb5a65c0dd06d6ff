"""Replicas on a stage that have neither state nor identity."""

from stretto.core.protocol import Start
from stretto.core.state_machine import NullMachine
from stretto.protocols.adaptive import ADAPTIVE
from stretto.testing.stage import Stage


def made_new(stage, *indices, start=Start()):  # noqa: B008 (it is frozen)
    """These machines are replaced: nothing is left of them."""
    for index in indices:
        stage.crash(index)
        stage.ports[index].records = []
    for index in indices:
        stage._begin_again(index, start)


def blank(n=3, protocol=ADAPTIVE, durable=False):
    stage = Stage(protocol, n, NullMachine, durable=durable)
    made_new(stage, *range(n))
    stage.lose()
    return stage
