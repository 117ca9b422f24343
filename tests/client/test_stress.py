"""Random load leaves no held key, unhandled exception or task behind."""

from collections import Counter

import pytest

from tests.client.stress import run_stress


@pytest.mark.costly
async def test_random_cancels_and_faults_leave_nothing_behind():
    outcomes: Counter[str] = Counter()
    for seed in (1, 2, 3):
        outcomes += await run_stress(1500, seed)
    assert sum(count for name, count in outcomes.items() if not name.startswith("extension")) >= 4200
    # Check the totals, because the seed does not control scheduling.
    for name in ("held", "left", "indeterminate", "timeout"):
        assert outcomes[name] > 3, outcomes


async def test_blocking_callers_can_join_the_load():
    outcomes = await run_stress(800, 4, threads=2)
    assert outcomes["held"] > 20, outcomes
