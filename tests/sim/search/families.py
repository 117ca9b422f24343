"""The kinds of run that the search shares its time among."""

from collections.abc import Callable, Mapping
from typing import NamedTuple

from tests.server.raft.search import run as raft
from tests.server.raft.search.observed import Reached
from tests.sim import fitness, majority, run, verdict
from tests.sim.controls import scenario as controls
from tests.sim.library import run as library
from tests.sim.world import S

RESERVED = 100_000
"""The search skips each family's first seeds, because the test suites and `make sim` run those."""
STARTS = 10**11
"""A search begins at one of this many places, so two searches rarely meet. A family has ten times as many seeds."""


class Outcome(NamedTuple):
    failure: str
    """Empty if the run passed."""
    exercised: Mapping[str, int]
    """How often each thing happened."""


class Family(NamedTuple):
    name: str
    share: int
    """Its percentage of the time."""
    first_seed: int
    run: Callable[[int], Outcome]
    program: str
    """The module whose `--seed` replays a run."""


def _simulate(seed: int) -> Outcome:
    result = run.run_seed(seed)
    exercised = {
        "virtual seconds": round(result.virtual_ns / S),
        "grants": result.grants,
        "elections": result.elections,
        "log conflicts": result.conflicts,
        "membership changes": result.changes,
        "snapshots": result.snapshots,
        "resumes": result.resumes,
    }
    if result.controls:
        exercised["changes of controls"] = result.controls
    return Outcome(result.failure, exercised)


def _simulate_library(seed: int) -> Outcome:
    result = library.run_seed(seed)
    return Outcome(result.failure, {"virtual seconds": round(result.virtual_ns / S), **result.reached})


def _search_raft(seed: int) -> Outcome:
    result = raft.run_seed(seed)
    return Outcome(result.failure, {each.value: result.reached[each] for each in Reached})


FAMILIES = (
    Family("general", 18, RESERVED, _simulate, "tests.sim"),
    Family("majority", 7, majority.FIRST_SEED + RESERVED, _simulate, "tests.sim"),
    Family("verdict", 7, verdict.FIRST_SEED + RESERVED, _simulate, "tests.sim"),
    Family("fitness", 4, fitness.FIRST_SEED + RESERVED, _simulate, "tests.sim"),
    Family("controls", 7, controls.FIRST_SEED + RESERVED, _simulate, "tests.sim"),
    Family("library", 50, RESERVED, _simulate_library, "tests.sim.library"),
    Family("raft", 7, RESERVED, _search_raft, "tests.server.raft.search"),
)
