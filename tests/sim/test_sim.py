"""Fixed seeds, so coverage does not depend on the machine. `python -m tests.sim` runs any others."""

import os
import subprocess
import sys

import pytest

from tests.sim.campaign import Campaign
from tests.sim.fixed_seeds import CAMPAIGN, CONTROLS, FITNESS, MAJORITY, QUICK, VERDICT
from tests.support.sampling import sample


@pytest.mark.parametrize(
    "seeds",
    [
        QUICK[:6],  # Few seeds that still reach everything below.
        pytest.param(QUICK[6:], marks=pytest.mark.slow),
        pytest.param(MAJORITY[:8], marks=pytest.mark.slow),
        pytest.param(MAJORITY[8:], marks=pytest.mark.exhaustive),
        pytest.param(CAMPAIGN, marks=pytest.mark.exhaustive),
    ],
    ids=str,
)
def test_no_seed_violates_an_invariant(seeds: range) -> None:
    violations: list[str] = []
    campaign = Campaign(say=violations.append)
    campaign.run(seeds[0], seeds[-1], jobs=2)
    assert not violations, "replay with: python -m tests.sim --seed N"
    assert campaign.count == len(seeds)
    # A run in which nothing happens violates no invariant, so check that these runs did real work.
    assert campaign.totals["grants"] > 9 * len(seeds)
    assert campaign.totals["elections"] > 2 * len(seeds)
    assert all(campaign.totals[name] for name in ("conflicts", "changes", "snapshots", "resumes"))


@pytest.mark.slow
@pytest.mark.parametrize(
    "seed",
    [
        pytest.param(104421, id="a postponed try is overtaken"),
        pytest.param(106082, id="a replacement waits behind a learner that never catches up"),
        pytest.param(117099, id="a slow client hears of the new leader before the old one does"),
        pytest.param(120583, id="a recovery is under way when the restarts begin"),
        pytest.param(902203, id="a former domain answers a cancel"),
    ],
)
def test_a_rare_but_correct_run_passes(seed: int) -> None:
    violations: list[str] = []
    Campaign(say=violations.append).run(seed, seed, jobs=2)
    assert not violations


@pytest.mark.slow
@pytest.mark.parametrize(
    "seeds", sample([VERDICT[:8], VERDICT[8:], FITNESS[:3], FITNESS[3:]], [VERDICT[:8], FITNESS[:3]]), ids=str
)
def test_the_verdict_and_the_handovers_are_right_under_lasting_faults(seeds: range) -> None:
    violations: list[str] = []
    campaign = Campaign(say=violations.append)
    campaign.run(seeds[0], seeds[-1], jobs=2)
    assert not violations, "replay with: python -m tests.sim --seed N"
    assert campaign.totals["elections"] > campaign.count == len(seeds)


@pytest.mark.slow
@pytest.mark.parametrize("seeds", sample([CONTROLS[:14], CONTROLS[14:]], [CONTROLS[:14]]), ids=str)
def test_pools_and_pauses_hold_under_faults(seeds: range) -> None:
    violations: list[str] = []
    campaign = Campaign(say=violations.append)
    campaign.run(seeds[0], seeds[-1], jobs=2)
    assert not violations, "replay with: python -m tests.sim --seed N"
    assert campaign.totals["controls"] > 10 * campaign.count == 10 * len(seeds)


@pytest.mark.slow
@pytest.mark.parametrize("seed", sample([7, 32], [7]))
def test_run_is_independent_of_the_hash_seed(seed: int) -> None:
    def digest(hash_seed: str) -> str:
        command = [sys.executable, "-m", "tests.sim", "--seed", str(seed), "--no-log", "--digest"]
        command.append("--messages")
        environment = {**os.environ, "PYTHONHASHSEED": hash_seed}
        done = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
        return done.stdout.splitlines()[0]

    first, second = digest("1"), digest("2")
    assert first.startswith("digest ")
    assert first == second
