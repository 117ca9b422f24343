"""Plausible mistakes that a review could miss and that the simulator or the Raft search must catch."""

from tests.sim.mutants.catalog import (
    clocks,
    controls,
    departures,
    fitness,
    library,
    locks,
    majority,
    node,
    raft,
    resuming,
    verdict,
)

MUTANTS = (
    *raft.MUTANTS,
    *departures.MUTANTS,
    *locks.MUTANTS,
    *clocks.MUTANTS,
    *node.MUTANTS,
    *resuming.MUTANTS,
    *majority.MUTANTS,
    *verdict.MUTANTS,
    *fitness.MUTANTS,
    *controls.MUTANTS,
    *library.MUTANTS,
)
BY_NAME = {mutant.name: mutant for mutant in MUTANTS}
