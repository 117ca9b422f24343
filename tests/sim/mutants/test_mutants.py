"""Each mutant's recorded seed still catches it. `make mutants` refreshes the seeds."""

import pytest

from tests.sim.fixed_seeds import CAMPAIGN, QUICK
from tests.sim.mutants import seeds
from tests.sim.mutants.catalog import BY_NAME, MUTANTS
from tests.sim.mutants.chaos_catalog import MUTANTS as CHAOS_MUTANTS
from tests.sim.mutants.mutant import ROOT, SIMULATOR
from tests.sim.mutants.profiles import PROFILES
from tests.sim.mutants.search import first_catch, workers
from tests.sim.mutants.show import show
from tests.support.sampling import EXHAUSTIVE, sample

RECORDED = seeds.load()
RUN_BY_TEST_SIM = range(QUICK.start, CAMPAIGN.stop) if EXHAUSTIVE else QUICK


@pytest.fixture(scope="module")
def worker():
    with workers(1) as pool:
        yield pool


def test_names_are_unique():
    assert len(BY_NAME) == len(MUTANTS)


def test_each_profile_belongs_to_a_mutant():
    assert PROFILES.keys() <= BY_NAME.keys()


def test_the_chaos_mutants_match_the_source():
    assert [mutant.name for mutant in CHAOS_MUTANTS if not mutant.matches(ROOT)] == []


def advice_for(mutant):
    return f"run `python -m tests.sim.mutants {mutant.name}` and commit tests/sim/mutants/seeds.json"


@pytest.mark.parametrize("mutant", MUTANTS, ids=lambda mutant: mutant.name)
def test_the_mutant_matches_the_source_and_has_a_seed(mutant):
    assert mutant.matches(ROOT), f"{mutant.file} has changed: update the mutant in tests/sim/mutants/catalog"
    assert mutant.name in RECORDED, f"the mutant has no recorded seed: {advice_for(mutant)}"
    assert mutant.is_caught_by(RECORDED[mutant.name].rule), (
        f"its check has not caught it: {advice_for(mutant)}"
    )


@pytest.mark.parametrize("mutant", sample(MUTANTS, MUTANTS[::60]), ids=lambda mutant: mutant.name)
def test_the_recorded_seed_catches_the_mutant(worker, mutant):
    advice = advice_for(mutant)
    recorded = RECORDED[mutant.name]
    passing = RUN_BY_TEST_SIM if mutant.judge == SIMULATOR else ()
    catch = worker.submit(first_catch, mutant, [recorded.seed], passing=passing).result()
    assert catch is not None, f"seed {recorded.seed} no longer catches the mutant: {advice}"
    program = mutant.judge.removesuffix(".run")
    assert not catch.unmutated_failure, f"replay with: python -m {program} --seed {catch.seed}"


def test_a_strict_mutant_is_caught_only_by_its_own_check(worker):
    mutant = BY_NAME["tail-commits-everything"]
    any_check = worker.submit(first_catch, mutant._replace(strict=False), range(300)).result()
    rarer = mutant._replace(rule="state machine safety")
    own_check = worker.submit(first_catch, rarer, range(300)).result()
    assert (any_check.rule, own_check.rule) == ("leader completeness", "state machine safety")
    assert any_check.seed < own_check.seed


def test_show_names_the_bug_and_the_check_even_if_the_recorded_seed_is_stale(monkeypatch, capsys):
    mutant = BY_NAME["tail-wins-by-length"]
    monkeypatch.setattr(seeds, "load", lambda: {mutant.name: seeds.Recorded(0, mutant.rule)})
    assert show([mutant], minutes=1)
    assert capsys.readouterr().out.splitlines() == [
        "Planted in ticketing/server/raft/replica.py: a longer tail truncates whatever its term.",
        'Caught by the check "acknowledged entries stay".',
        "The same run passes without the bug.",
    ]


def test_show_fails_if_the_check_stays_silent(capsys):
    assert not show([BY_NAME["tail-wins-by-length"]._replace(rule="one holder")], minutes=0.01)
    assert "Not caught" in capsys.readouterr().out
