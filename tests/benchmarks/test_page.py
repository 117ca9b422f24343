"""Rendering of the performance pages."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from benchmarks import plan
from benchmarks.figure import Figure
from benchmarks.load.stats import summarize
from benchmarks.page import render, tables
from benchmarks.parts import MODULES, PARTS
from benchmarks.results import Results


def filled() -> Results:
    """Return two rounds of equal results for all systems."""
    results = Results()
    for suite in plan.SUITES.values():
        results.note(suite.name, {"redis": "Redis 7, redis-py 8"}, 0.05)
        for workload in suite.workloads:
            for one in workload.subjects:
                for number in range(2):
                    result = summarize([0.001], 1000, 1.0, 10**9, 10**9, 0)
                    results.add_run(suite.name, workload.name, *one, number, result)
    for share in plan.OPEN_SHARES:
        for one in plan.OPEN_SUBJECTS:
            result = summarize([0.002], 10 * share, 1.0, 0, 0, 0)
            results.add_run("open", f"open-{share}", *one, 0, result, arrivals=100.0 * share)
    results.add_failovers("cluster", "probe", "SIGKILL", [{"gap_s": 0.2, "failed": 0, "lost": 0}] * 3)
    for part in (*MODULES, "network"):
        results.add_figure(part, Figure("Stall", 26, "ms", at_most=25))
        results.add_figure(part, Figure("Rate", 1234))
    return results


def test_blocks_are_replaced_and_other_text_stays() -> None:
    text = "between\n".join(
        f"<!-- {name}: made by benchmarks.page -->\nSTALE\n<!-- end -->" for name in render.BLOCKS
    )
    made = render.with_blocks(text, filled())
    assert render.with_blocks(made, filled()) == made
    assert made.count("<!-- end -->between") == len(render.BLOCKS) - 1
    assert "STALE" not in made
    assert "Redis 7" in made


def test_the_plot_has_a_line_for_every_system() -> None:
    assert render.open_loop_plot(filled()).count('id="series-') == len(plan.OPEN_SUBJECTS)


def test_unknown_block_is_refused() -> None:
    with pytest.raises(ValueError, match="other"):
        render.with_blocks("<!-- other: made by benchmarks.page -->\n<!-- end -->", filled())


def test_goals_are_met_missed_or_not_measured() -> None:
    results = filled()
    results.facts["runs"] = [run for run in results.facts["runs"] if run["system"] != "cluster-compiled"]
    for run in results.facts["runs"]:
        if run["system"] == "cluster":
            run.update(rate=700, p50_us=1_800, server_cpu_us=2_300)
    rows = [line.strip("| ").split(" | ") for line in tables.round_goals(results).splitlines()[2:]]
    assert [row[2] for row in rows] == [
        "0.7, met; 0.7, **missed**",
        "1.8, met",
        "0.7, **missed**; 0.7, **missed**",
        "2.3, **missed**",
    ]
    assert rows[1][3] == "not measured"
    assert "| SIGKILL | 3 | ≤ 150 | 200, **missed** |" in tables.failover(results)


def test_rows_name_the_version_of_a_third_party_system():
    assert "| Redis 7, one node; redis-py 8 | 1,000 |" in render.BLOCKS["blocking"](filled())


def test_forgetting_every_part_leaves_no_measurement(tmp_path):
    results = filled()
    for part in (*PARTS, "ours"):
        results.forget(part)
    assert [results.facts[kind] for kind in ("runs", "failovers", "figures")] == [[], [], []]
    render.write_pages(results, tmp_path)
    page = (tmp_path / "docs/performance.md").read_text()
    assert "Incomplete parts: `replicated`" in page
    assert not re.search(r"\| [\d,.]+(, met)? \|", page)


def test_results_come_back_from_their_file(tmp_path: Path) -> None:
    results = filled()
    results.write(tmp_path / "results.json")
    assert Results.read(tmp_path / "results.json").facts == results.facts


def test_trials_of_a_kind_are_replaced_by_new_ones() -> None:
    results = filled()
    for share in plan.OPEN_SHARES:
        for one in plan.OPEN_SUBJECTS:
            result = summarize([0.002], 10 * share, 1.0, 0, 0, 0)
            results.add_run("open", f"open-{share}", *one, 0, result, arrivals=100.0 * share)
    results.add_failovers("cluster", "probe", "SIGKILL", [{"gap_s": 0.3, "failed": 1, "lost": 0}])
    assert results.gaps_s("cluster", "probe", "SIGKILL") == [0.3]


def test_without_leaves_a_system_out_of_every_workload() -> None:
    suite = plan.SINGLE.without(["redis"])
    assert "redis" in {one.system for one in plan.SINGLE.subjects()}
    assert "redis" not in {one.system for one in suite.subjects()}


def test_every_subject_has_a_client() -> None:
    subjects = [one for suite in plan.SUITES.values() for one in suite.subjects()]
    for one in [*subjects, *plan.OPEN_SUBJECTS]:
        assert one.client in plan.CLIENTS[one.system]
