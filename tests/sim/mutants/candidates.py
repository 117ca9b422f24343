"""Chooses the seeds that are most likely to catch a mutant."""

from tests.sim import majority, verdict
from tests.sim.fixed_seeds import CONTROLS, FITNESS
from tests.sim.mutants.catalog import controls, fitness
from tests.sim.mutants.catalog.majority import HAZARD_OF
from tests.sim.mutants.catalog.verdict import MIX_OF
from tests.sim.mutants.mutant import RAFT_SEARCH, SIMULATOR, Mutant
from tests.sim.mutants.profiles import PROFILES, fitting_seed, standalone_seed
from tests.sim.mutants.seeds import Recorded

BATCH = 8
"""Seeds for each task. Loading a mutant costs about half a seed."""
SEARCH_BATCH = 100
"""The same for the Raft search, whose schedules are much shorter."""


def next_batch(mutant: Mutant, entry: Recorded) -> list[int]:
    """Return seeds that the mutant has not survived yet, and count them in `entry`."""
    first = entry.searched
    entry.searched += SEARCH_BATCH if mutant.judge == RAFT_SEARCH else BATCH
    return [_candidate(mutant, entry, number) for number in range(first, entry.searched)]


def _candidate(mutant: Mutant, entry: Recorded, number: int) -> int:
    """Return a seed of the kind of run that can expose a mutant."""
    if mutant.judge != SIMULATOR:
        return number
    if mutant in HAZARD_OF:
        return majority.seed_with(HAZARD_OF[mutant], number)
    if mutant in fitness.MUTANTS:
        return FITNESS.start + number
    if mutant in controls.MUTANTS:
        return CONTROLS.start + (standalone_seed(number) if mutant.name in controls.STANDALONE else number)
    if mutant in MIX_OF:
        return verdict.seed_with(MIX_OF[mutant], number)
    return fitting_seed(PROFILES[mutant.name], number) if mutant.name in PROFILES else entry.candidate(number)
