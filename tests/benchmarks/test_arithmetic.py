"""The arithmetic behind benchmark results."""

from __future__ import annotations

import asyncio
import itertools
import time

import pytest

from benchmarks.load.arrivals import Pacer, poisson
from benchmarks.load.order import Order
from benchmarks.load.outage import longest_gap
from benchmarks.load.stats import summarize
from benchmarks.page.plot import Line, plot
from benchmarks.plan import CLUSTER, NULL
from benchmarks.results import Results
from benchmarks.tables import percentile


def test_a_percentile_is_the_nearest_rank() -> None:
    hundred = [float(number) for number in range(1, 101)]
    assert percentile(hundred, 0.5) == 51
    assert percentile(hundred, 0.99) == 100
    assert percentile([7.0], 0.999) == 7
    assert percentile([3.0, 1.0, 2.0], 0.0) == 1


def test_statistics_are_per_pair_and_in_microseconds() -> None:
    result = summarize([0.001, 0.003], 2, 0.5, server_ns=40_000, client_ns=10_000, overtaken=1)
    assert (result["rate"], result["p50_us"], result["max_us"]) == (4.0, 3000.0, 3000.0)
    assert (result["server_cpu_us"], result["client_cpu_us"], result["overtaken"]) == (20.0, 5.0, 1)


def test_run_without_pairs_is_an_error() -> None:
    with pytest.raises(RuntimeError, match="no pair"):
        summarize([], 0, 1.0, 0, 0, 0)


def test_arrivals_come_at_the_rate_and_in_the_same_way_each_time() -> None:
    due = poisson(1000, 20)
    assert due == poisson(1000, 20) == sorted(due)
    assert due != poisson(1000, 20, seed=2)
    assert len(due) == pytest.approx(20_000, rel=0.03)
    assert due[0] > 0
    assert due[-1] < 20
    gaps = [after - before for before, after in itertools.pairwise(due)]
    # Independent arrivals: the share of gaps above the mean is 1/e.
    assert sum(gap > 0.001 for gap in gaps) / len(gaps) == pytest.approx(0.368, abs=0.02)


async def test_pacer_catches_up_after_a_stall_and_is_never_early() -> None:
    start = time.perf_counter() + 0.01
    due = [start + number / 1000 for number in range(20)]
    called: list[tuple[int, float]] = []

    def call(number: int) -> None:
        called.append((number, time.perf_counter()))
        if number == 3:
            time.sleep(0.03)

    await asyncio.wait_for(Pacer(due, call).over, 10)
    assert [number for number, _ in called] == list(range(20))
    assert all(at >= due[number] for number, at in called)


def test_a_grant_that_overtakes_an_earlier_request_is_counted() -> None:
    order = Order()
    first, second, third = order.asked(), order.asked(), order.asked()
    order.granted(second)
    assert order.overtaken == 1
    order.granted(first)
    order.granted(third)
    assert order.overtaken == 1


def test_an_outage_lasts_from_the_last_grant_before_to_the_first_one_after() -> None:
    granted = [*(number / 100 for number in range(100)), 1.35, 1.36, 1.37]
    assert longest_gap(granted, fault_at=1.0) == pytest.approx(0.36)
    # A gap long before the fault does not count.
    assert longest_gap([0.1, 0.9, 0.99, 1.01, 1.02], fault_at=1.0) == pytest.approx(0.02)


def test_ratios_are_taken_within_a_round() -> None:
    results = Results()
    for number, (ours, null) in enumerate([(50.0, 100.0), (8.0, 10.0), (60.0, 100.0)]):
        for subject, rate in ((CLUSTER, ours), (NULL, null)):
            result = summarize([0.1], 10, 10 / rate, 0, 0, 0)
            results.add_run("ours", "own-64", *subject, number, result)
    assert results.ratio("ours", "own-64", CLUSTER, NULL, "rate") == pytest.approx(0.6)
    assert results.median_of(("single", "ours"), "own-64", CLUSTER, "rate") == 50
    assert results.ratio("ours", "own-1", CLUSTER, NULL, "rate") is None
    results.forget("ours")
    assert results.median_of(("ours",), "own-64", CLUSTER, "rate") is None


def test_plot_is_reproducible_and_escapes_labels() -> None:
    arguments = ("title", "x", "y", [Line("a < b", [(1, 10), (2, 20)])])
    assert "a &lt; b" in plot(*arguments)
    assert plot(*arguments) == plot(*arguments)
