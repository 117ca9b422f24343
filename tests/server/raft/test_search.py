"""The search on fixed seeds. `python -m tests.server.raft.search` runs any others."""

from collections import Counter

import pytest

from tests.server.raft.search.observed import Reached
from tests.server.raft.search.run import QUICK, SLOW, explain, missed, run_seed
from ticketing.common.native import is_compiled
from ticketing.server.raft.replica import Replica


@pytest.mark.costly
@pytest.mark.parametrize("seeds", [QUICK, pytest.param(SLOW, marks=pytest.mark.exhaustive)], ids=str)
def test_no_schedule_fails_and_every_departure_is_reached(seeds):
    reached = Counter()
    for seed in seeds:
        result = run_seed(seed)
        assert not result.failure, explain(seed)
        reached += result.reached
    assert missed(reached) == []


def test_hub_need_not_win_from_entries_that_a_delayed_apply_compacts():
    moves = [
        ("elect", 1, [3, 4, 5, 6]),
        ("replicate", 1, [3, 4, 5, 6], 9),
        ("join", 1),
        ("replicate", 1, [3, 4, 5, 6], 9),
        ("elect", 4, [1, 2, 3, 5, 6, 7]),
        ("replicate", 4, [1, 2, 3, 5, 6, 7], 9),
        ("propose", 4, 3, [3, 1]),
    ]
    result = run_seed(218944, moves)
    assert result.failure == ""
    assert result.reached[Reached.LATE_APPLY]


@pytest.mark.skipif(is_compiled(), reason="replaces a method")
def test_failing_schedule_shrinks_to_a_few_moves(monkeypatch):
    monkeypatch.setattr(Replica, "raise_term", lambda replica, term: setattr(replica, "term", term))
    seed = next(seed for seed in QUICK if run_seed(seed).failure)
    *trace, failure = explain(seed).splitlines()
    assert len(trace) <= 5 < len(run_seed(seed).moves)
    assert failure.startswith((f"seed {seed}: AssertionError", f"seed {seed}: Violation"))
