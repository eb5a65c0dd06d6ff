"""All planted bugs."""

from __future__ import annotations

from stretto.lab.mutants import (
    adaptive,
    deadlines,
    durability,
    fastpaxos,
    multipaxos,
    nopaxos,
    normal,
    notices,
    operators,
    queries,
    quiescence,
    rare,
    recovery,
    state,
    timekeeping,
    views,
)
from stretto.lab.mutants.mutant import Mutant

MUTANTS: tuple[Mutant, ...] = (
    *normal.MUTANTS,
    *views.MUTANTS,
    *state.MUTANTS,
    *recovery.MUTANTS,
    *operators.MUTANTS,
    *durability.MUTANTS,
    *multipaxos.MUTANTS,
    *fastpaxos.MUTANTS,
    *nopaxos.MUTANTS,
    *adaptive.MUTANTS,
    *deadlines.MUTANTS,
    *timekeeping.MUTANTS,
    *queries.MUTANTS,
    *rare.MUTANTS,
    *notices.MUTANTS,
    *quiescence.MUTANTS,
)
