"""All planted bugs."""

from __future__ import annotations

from stretto.lab.mutants import (
    adaptive,
    batching,
    deadlines,
    doubt,
    durability,
    early_sends,
    edits,
    exit_notifications,
    fastpaxos,
    multipaxos,
    nopaxos,
    normal,
    operators,
    queries,
    quiescence,
    rare,
    recovery,
    starts,
    state,
    timekeeping,
    timers,
    views,
)
from stretto.lab.mutants.mutant import Mutant

MUTANTS: tuple[Mutant, ...] = (
    *normal.MUTANTS,
    *views.MUTANTS,
    *state.MUTANTS,
    *recovery.MUTANTS,
    *starts.MUTANTS,
    *doubt.MUTANTS,
    *operators.MUTANTS,
    *durability.MUTANTS,
    *early_sends.MUTANTS,
    *multipaxos.MUTANTS,
    *fastpaxos.MUTANTS,
    *nopaxos.MUTANTS,
    *adaptive.MUTANTS,
    *deadlines.MUTANTS,
    *timekeeping.MUTANTS,
    *timers.MUTANTS,
    *queries.MUTANTS,
    *batching.MUTANTS,
    *rare.MUTANTS,
    *exit_notifications.MUTANTS,
    *quiescence.MUTANTS,
    *edits.MUTANTS,
)
