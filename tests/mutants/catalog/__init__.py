"""Plausible mistakes that a review could miss and that the simulator must catch."""

from tests.mutants.catalog import clocks, locks, majority, node, raft, resuming, verdict

MUTANTS = (
    *raft.MUTANTS,
    *locks.MUTANTS,
    *clocks.MUTANTS,
    *node.MUTANTS,
    *resuming.MUTANTS,
    *majority.MUTANTS,
    *verdict.MUTANTS,
)
