"""Executing the operations of one request. This module keeps no state."""

from __future__ import annotations

from stretto.core.results import FEW, LARGE, are_large, reference_to, references_to, too_large
from stretto.core.roles import FIRST_READER, NOT_PERMITTED
from stretto.core.state_machine import ENTROPY_MASK, ENTROPY_STEP, Interrupted, StateMachine, Undo
from stretto.replication.messages import Configuration, Request, Results

Large = tuple[tuple[bytes, bytes], ...]
"""Large results, as pairs of a reference and the result that it replaces."""


def execute(machine: StateMachine, request: Request, time_ns: int, configuration: Configuration) -> tuple[Results, tuple[Undo, ...], Large]:
    """Execute the operations of a request, one after the other.

    Returns their results, the undo data of those that changed something, and the large results. If the machine raises Interrupted, all of
    them are undone.
    """
    run, reads_only = machine.execute, request.client >= FIRST_READER
    entropy = request.entropy
    results, undos = [], []
    large: Large = ()
    try:
        for operation in request.operations:
            result, undo = run(operation, time_ns, entropy)
            if reads_only and undo is not None:
                machine.undo(undo)
                result, undo = NOT_PERMITTED, None
            if len(result) > LARGE:
                result, undo, whole = shorten(machine, result, undo, configuration.max_result_bytes)
                large += whole
            results.append(result)
            if undo is not None:
                undos.append(undo)
            entropy = (entropy + ENTROPY_STEP) & ENTROPY_MASK
    except Interrupted as interrupted:
        interrupted.operation = len(results)
        for undo in reversed(undos):
            machine.undo(undo)
        raise
    if len(results) > FEW and are_large(results):
        short = references_to(results, bool(undos))
        large += tuple((reference, result) for reference, result in zip(short, results, strict=True) if reference is not result)
        results = short
    return tuple(results), tuple(undos), large


def shorten(machine: StateMachine, result: bytes, undo: Undo, most_bytes: int) -> tuple[bytes, Undo, Large]:
    """Replace a large result by a reference. If the result exceeds `most_bytes`, undo the operation and return a failure."""
    if len(result) > most_bytes:
        if undo is not None:
            machine.undo(undo)
        return too_large(len(result), most_bytes), None, ()
    reference = reference_to(result, undo is not None)
    return reference, undo, ((reference, result),)
