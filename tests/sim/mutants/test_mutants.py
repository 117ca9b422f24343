"""Each mutant's recorded seed still catches it. `make mutants` refreshes the seeds."""

import pytest

from tests.sim.fixed_seeds import CAMPAIGN, QUICK
from tests.sim.mutants import seeds
from tests.sim.mutants.catalog import MUTANTS, departures
from tests.sim.mutants.chaos_catalog import MUTANTS as CHAOS_MUTANTS
from tests.sim.mutants.mutant import ROOT
from tests.sim.mutants.profiles import PROFILES
from tests.sim.mutants.search import first_catch, workers
from tests.support.sampling import EXHAUSTIVE, sample

RECORDED = seeds.load()
RUN_BY_TEST_SIM = range(QUICK.start, CAMPAIGN.stop) if EXHAUSTIVE else QUICK


@pytest.fixture(scope="module")
def worker():
    with workers(1) as pool:
        yield pool


def test_names_are_unique():
    assert len({mutant.name for mutant in MUTANTS}) == len(MUTANTS)


def test_each_profile_belongs_to_a_mutant():
    assert PROFILES.keys() <= {mutant.name for mutant in MUTANTS}


def test_the_chaos_mutants_match_the_source():
    assert [mutant.name for mutant in CHAOS_MUTANTS if not mutant.matches(ROOT)] == []


def advice_for(mutant):
    return f"run `python -m tests.sim.mutants {mutant.name}` and commit tests/sim/mutants/seeds.json"


@pytest.mark.parametrize("mutant", MUTANTS, ids=lambda mutant: mutant.name)
def test_the_mutant_matches_the_source_and_has_a_seed(mutant):
    assert mutant.matches(ROOT), f"{mutant.file} has changed: update the mutant in tests/sim/mutants/catalog"
    assert mutant.name in RECORDED, f"the mutant has no recorded seed: {advice_for(mutant)}"


@pytest.mark.parametrize("mutant", sample(MUTANTS, MUTANTS[::60]), ids=lambda mutant: mutant.name)
def test_the_recorded_seed_catches_the_mutant(worker, mutant):
    advice = advice_for(mutant)
    recorded = RECORDED[mutant.name]
    assert recorded.rule, f"the mutant has survived {recorded.searched} seeds: {advice}"
    passing = () if mutant in departures.MUTANTS else RUN_BY_TEST_SIM
    catch = worker.submit(first_catch, mutant, [recorded.seed], passing=passing).result()
    assert catch is not None, f"seed {recorded.seed} no longer catches the mutant: {advice}"
    program = mutant.judge.removesuffix(".run")
    assert not catch.unmutated_failure, f"replay with: python -m {program} --seed {catch.seed}"
