"""The arithmetic behind benchmark results."""

import pytest

from benchmarks.failover import longest_gap
from benchmarks.figure import percentile
from benchmarks.load import Tally, summarize
from benchmarks.page import ratio


def tally(*grants):
    made = Tally(10.0, 10.5)
    made.grants += grants
    return made


def test_a_percentile_is_the_nearest_rank():
    assert [percentile(range(1, 101), percent) for percent in (0, 7, 50, 99, 100)] == [1, 7, 50, 99, 100]
    assert percentile([3, 1, 2], 50) == 2
    assert percentile([7], 99) == 7


def test_only_grants_in_the_window_count_but_a_starved_worker_shows():
    grants = tally(("a", 9.0, 9.9), ("a", 10.1, 10.101), ("a", 10.2, 10.203)), tally(("a", 10.0, 12.0))
    stats = summarize(grants, server_ns=40_000, client_ns=10_000)
    assert (stats["rate"], stats["p50_us"], stats["max_us"]) == (4, 3_000, 2_000_000)
    assert (stats["server_cpu_us"], stats["client_cpu_us"]) == (20, 5)
    with pytest.raises(RuntimeError, match="no pair"):
        summarize([tally()], 0, 0)


def test_a_request_that_a_later_one_passed_is_counted():
    assert tally(("a", 10.2, 10.3), ("b", 10.0, 10.3), ("a", 10.1, 10.4), ("a", 10.3, 10.4)).overtaken() == 1


def test_an_outage_lasts_from_the_last_grant_before_to_the_first_one_after():
    granted = [*(number / 100 for number in range(100)), 1.35, 1.36, 1.37]
    assert longest_gap(granted, fault_at=1.0) == pytest.approx(0.36)
    # A gap long before the fault does not count.
    assert longest_gap([0.1, 0.9, 0.92, 0.94, 0.96, 0.98, 1.01], fault_at=1.0) == pytest.approx(0.03)


def test_ratios_are_taken_within_a_round():
    def runs(*rates):
        return [{"round": number, "rate": rate} for number, rate in enumerate(rates)]

    assert ratio(runs(50, 8, 60), runs(100, 10, 100)) == "0.60 (0.50 to 0.80)"
