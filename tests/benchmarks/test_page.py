"""The published pages show the recorded results."""

import sys

import pytest

from benchmarks import page, report
from benchmarks.results import FILE, Results
from benchmarks.systems.processes import PROJECT


@pytest.mark.parametrize("name", page.PAGES)
def test_the_page_matches_the_results(name):
    text = (PROJECT / name).read_text()
    assert page.with_blocks(text, Results.read(PROJECT / FILE)) == text, "run `python -m benchmarks.page`"


def test_a_failed_part_loses_its_old_results_and_no_others(tmp_path, monkeypatch):
    path = tmp_path / FILE
    Results.read(PROJECT / FILE).write(path)
    monkeypatch.setattr(report, "run_part", lambda *_: sys.exit(1))
    assert report.run_parts(["failover"], path, quick=True) == ["failover"]
    page.write_pages(tmp_path)
    text = (tmp_path / "docs/performance.md").read_text()
    assert text.count("Not measured in this run.") == 1
    assert "SIGKILL" not in text
