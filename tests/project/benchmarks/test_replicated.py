"""The comparison of the replicated systems is fair. No test here judges speed."""

from types import SimpleNamespace

import pytest

from benchmarks.replicated import measure, plan, tables
from benchmarks.results import Results
from benchmarks.support import jvm


def recorded(*rows):
    results = Results()
    for load, entrant, groups, rates in rows:
        for number, rate in enumerate(rates):
            labels = {"workload": load.title, "system": entrant.title, "groups": groups, "round": number}
            stats = {"rate": rate, "ping_us": 2000, "p99_us": 9000, "server_cpu_us": 1e6 / rate}
            results.add(plan.SPEED, plan.SPEED, labels | stats)
    return results


@pytest.mark.parametrize("step", [1, -1])
def test_a_peer_counts_with_its_best_number_of_groups(step):
    theirs = [(plan.MANY, plan.HAZELCAST, 1, (10, 10, 900)), (plan.MANY, plan.HAZELCAST, 3, (50, 50, 300))]
    results = recorded((plan.MANY, plan.OURS, 1, (100, 200, 300)), *theirs[::step])
    assert tables.BLOCKS["replicated-ratios"](results).endswith("| 64 callers | 2.00 (1.00 to 4.00) |")


def test_a_pair_takes_four_round_trips_and_a_hand_over_two():
    results = recorded((plan.MANY, plan.OURS, 1, [4000]), (plan.ONE_KEY, plan.OURS, 1, [122]))
    assert tables.limits(results).splitlines()[2:] == [
        "| 64 callers | 16,000 | 2 | 8,000 | 0.50 |",
        "| 16 callers on one key | 476 | 2 | 244 | 0.50 |",
    ]


def test_the_history_has_one_row_and_is_no_rival():
    rates = {plan.OURS: 100, plan.NO_HISTORY: 125, plan.HAZELCAST: 50}
    results = recorded(*((plan.FULL, entrant, 1, [rate]) for entrant, rate in rates.items()))
    assert tables.history_cost(results).splitlines()[2:] == ["| 512 callers | 1.25 | 1.00 | 0.80 |"]
    assert tables.BLOCKS["replicated-ratios"](results).endswith("| 512 callers | 2.00 |")


def test_a_slow_system_is_not_charged_for_the_pairs_that_end_after_the_run(monkeypatch):
    readings_ns = [7_000_000_000, 8_000_000_000]
    monkeypatch.setattr(measure, "cpu_ns", lambda _: readings_ns.pop(0))
    worker = SimpleNamespace(measure=lambda *_, **__: {"rate": 122})
    stats = measure.one_run(SimpleNamespace(pids=list), worker, plan.FULL, groups=1, seconds=4)
    assert stats["server_cpu_us"] == 1000


def test_the_warm_up_lasts_while_the_rate_rises(monkeypatch):
    monkeypatch.setattr(jvm, "compiling_s", lambda _: 0)
    rates = [100, 200, 300, 400, 500, 500, 500, 500, "not needed"]
    worker = SimpleNamespace(pid=0, begin=dict, result=dict, measure=lambda *_, **__: {"rate": rates.pop(0)})
    measure.warm_up(plan.HAZELCAST, SimpleNamespace(pids=list), worker)
    assert rates == ["not needed"]
