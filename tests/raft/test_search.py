"""The search on fixed seeds. `python -m tests.raft.search` runs any others."""

from collections import Counter

import pytest

from tests.raft.search.run import QUICK, SLOW, explain, missed, run_seed
from ticketing.native import is_compiled
from ticketing.raft.replica import Replica


@pytest.mark.costly
@pytest.mark.parametrize("seeds", [QUICK, pytest.param(SLOW, marks=pytest.mark.exhaustive)], ids=str)
def test_no_schedule_fails_and_every_departure_is_reached(seeds):
    reached = Counter()
    for seed in seeds:
        result = run_seed(seed)
        assert not result.failure, explain(seed)
        reached += result.reached
    assert missed(reached) == []


@pytest.mark.skipif(is_compiled(), reason="replaces a method")
def test_failing_schedule_shrinks_to_a_few_moves(monkeypatch):
    monkeypatch.setattr(Replica, "raise_term", lambda replica, term: setattr(replica, "term", term))
    seed = next(seed for seed in QUICK if run_seed(seed).failure)
    *trace, failure = explain(seed).splitlines()
    assert len(trace) <= 5 < len(run_seed(seed).moves)
    assert failure.startswith((f"seed {seed}: AssertionError", f"seed {seed}: Violation"))
