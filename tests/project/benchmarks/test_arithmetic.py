"""The arithmetic behind benchmark results."""

import pytest

from benchmarks.failover import longest_gap
from benchmarks.figure import percentile, ratio
from benchmarks.load import Grant, summarize
from benchmarks.sale.measure import overtaken


def test_a_percentile_is_the_nearest_rank():
    assert [percentile(range(1, 101), percent) for percent in (0, 7, 50, 99, 100)] == [1, 7, 50, 99, 100]
    assert percentile([3, 1, 2], 50) == 2
    assert percentile([7], 99) == 7


def test_only_grants_in_the_window_count_but_a_starved_worker_shows():
    grants = [Grant("a", *times) for times in ((9.0, 9.9), (10.1, 10.101), (10.2, 10.203), (10.0, 12.0))]
    stats = summarize(grants, begin=10, seconds=0.5, used_ns={"server": 40_000, "client": 10_000})
    assert (stats["rate"], stats["p50_us"], stats["max_us"]) == (4, 3_000, 2_000_000)
    assert (stats["server_cpu_us"], stats["client_cpu_us"]) == (20, 5)
    with pytest.raises(RuntimeError, match="no pair"):
        summarize([], 10, 0.5, {})


@pytest.mark.parametrize(
    ("others", "count"),
    [
        pytest.param([("a", 10.2, 10.3)], 1, id="a later buyer is first"),
        pytest.param([("a", 10.2, 10.3), ("a", 10.3, 10.35)], 1, id="a buyer counts once"),
        pytest.param([("a", 10.2, 10.5)], 0, id="a later buyer is second"),
        pytest.param([("b", 10.2, 10.3)], 0, id="another seat"),
        pytest.param([("a", 10.104, 10.3)], 0, id="requests cross on the network"),
        pytest.param([("a", 9.0, 9.9), ("a", 9.5, 9.6)], 0, id="during the warm-up"),
    ],
)
def test_who_is_overtaken(others, count):
    assert overtaken([Grant("a", 10.1, 10.4), *map(Grant._make, others)], begin=10) == count


def test_an_outage_lasts_from_the_last_grant_before_to_the_first_one_after():
    granted = [*(number / 100 for number in range(100)), 1.35, 1.36, 1.37]
    assert longest_gap(granted, fault_at=1.0) == pytest.approx(0.36)
    # A gap long before the fault does not count.
    assert longest_gap([0.1, 0.9, 0.92, 0.94, 0.96, 0.98, 1.01], fault_at=1.0) == pytest.approx(0.03)


def test_ratios_are_taken_within_a_round():
    def runs(*rates):
        return [{"round": number, "rate": rate} for number, rate in enumerate(rates)]

    assert ratio(runs(50, 8, 60), runs(100, 10, 100)) == "0.60 (0.50 to 0.80)"
