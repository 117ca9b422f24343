"""The published pages show the recorded results."""

import re
import sys

import pytest

from benchmarks import capacity, page, plan, report
from benchmarks.figure import NOT_MEASURED, Figure
from benchmarks.results import FILE, Results
from benchmarks.systems.processes import PROJECT


@pytest.mark.parametrize("name", page.PAGES)
def test_the_page_matches_the_results(name):
    text = (PROJECT / name).read_text()
    assert page.with_blocks(text, Results.read(PROJECT / FILE)) == text, "run `python -m benchmarks.page`"


def test_every_part_has_results():
    assert set(Results.read(PROJECT / FILE).content["finished"]) == set(report.PARTS), (
        "run `make bench-peers`"
    )


def test_each_block_stands_once():
    text = "".join((PROJECT / name).read_text() for name in page.PAGES)
    assert sorted(re.findall(r"<!-- (\S+): made by benchmarks", text)) == sorted(page.BLOCKS)


def test_a_failed_part_loses_its_old_results_and_no_others(tmp_path, monkeypatch):
    path, results = tmp_path / FILE, Results()
    for part in ("resume", "sizing"):
        results.add(
            "figures", part, {"name": f"A {part} figure", "value": 2, "unit": "s", "trials": [1, 2, 4]}
        )
    results.write(path)
    monkeypatch.setattr(report, "run_part", lambda *_: sys.exit(1))
    assert report.run_parts(["resume"], path, quick=True) == ["resume"]
    page.write_pages(tmp_path)
    assert "| A sizing figure | 2 (1 to 4) s |" in (tmp_path / "docs/operations/plan.md").read_text()
    details = (tmp_path / "benchmarks/tables/details.md").read_text()
    assert f"figures: made by benchmarks.page -->\n{NOT_MEASURED}" in details


def test_a_draft_prints_only_its_own_tables_and_publishes_nothing(tmp_path, monkeypatch, capsys):
    published = (PROJECT / FILE).read_text()
    monkeypatch.setattr(report.peers, "TOOLS", tmp_path)
    monkeypatch.setitem(report.FIGURES, "resume", lambda _: [Figure("A restart", 2, "s")])
    monkeypatch.setattr(sys, "argv", ["report", "--draft", "resume"])
    report.main()
    printed = capsys.readouterr().out
    assert "| A restart | 2 s |" in printed
    assert NOT_MEASURED not in printed
    assert (PROJECT / FILE).read_text() == published


def test_the_ratio_of_the_builds_stays_within_one_round():
    results = Results()
    rounds = {"cluster": [(100, 3000), (500, 1000)], "cluster-compiled": [(50, 1000), (400, 1000)]}
    for system, runs in rounds.items():
        for number, (cpu_us, pairs) in enumerate(runs):
            labels = {"workload": "Load", "system": system, "round": number}
            results.add("runs", capacity.PART, labels | {"leader_cpu_us": cpu_us, "pairs": pairs, "rate": 1})
    results.add("runs", plan.NETWORK, labels)
    assert capacity.measured_table(results).splitlines()[2:] == [
        "| Load | 300 (100 to 500) | 225 (50 to 400) | 0.65 (0.50 to 0.80) | 1 | 1 |"
    ]
