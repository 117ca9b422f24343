"""The seeds that the test suites run."""

from tests.sim import fitness, majority, verdict
from tests.sim.controls import scenario as controls

QUICK = range(20)
CAMPAIGN = range(20, 500)
MAJORITY = range(majority.FIRST_SEED, majority.FIRST_SEED + 24)
FITNESS = range(fitness.FIRST_SEED, fitness.FIRST_SEED + 24)
VERDICT = range(verdict.FIRST_SEED, verdict.FIRST_SEED + 24)
CONTROLS = range(controls.FIRST_SEED, controls.FIRST_SEED + 120)
