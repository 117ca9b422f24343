"""A report shows the faults around each long outage."""

from __future__ import annotations

from tests.chaos.report import LongGap, Report


def report(*gaps: LongGap) -> Report:
    longest_s = max((gap.seconds for gap in gaps), default=0.0)
    return Report(
        seed=1, nodes=5, minutes=1, version="1", longest_without_grant_s=longest_s, longest_gaps=list(gaps)
    )


def test_long_gap_is_printed_with_its_faults() -> None:
    told = report(LongGap(7.25, 60.5, ["   58.000 isolated leader"]), LongGap(2.0, 90.0, ["   89.000 kill"]))
    lines = told.text().splitlines()
    at = lines.index("  7.25 s from second 60.50 on:")
    assert lines[at + 1] == "       58.000 isolated leader"
    assert not any("kill" in line for line in lines)


def test_uneventful_run_is_not_kept() -> None:
    assert not report(LongGap(2.9, 1.0, [])).noteworthy
    assert report(LongGap(3.1, 1.0, [])).noteworthy
    broken = report()
    broken.violations.append("one holder")
    assert broken.noteworthy
