"""The run of the last release's tests accepts only what its list explains, and each break has its upgrade step."""

import pytest

from tests.project.compatibility.differences import Break, Differences, Edit, Failure, read_differences
from tests.project.compatibility.last_release import PARTS, Part, run
from tests.support.releases import LAST_VERSION
from tests.support.source_tree import PROJECT
from tools.release_suites import SUITES

LISTED = Differences(["too new"], [Failure("private name", "", "tests/test_a.py", ["listed"], "renamed")])
EXPLAINED = {"listed": "<failure>it was renamed</failure>"}


@pytest.mark.parametrize(
    ("cases", "words"),
    [
        (EXPLAINED | {"good": "", "other": '<skipped message="too new"/>'}, []),
        (EXPLAINED | {"other": "<failure>it was renamed</failure>"}, ["other has a failure"]),
        (EXPLAINED | {"other": "<error/>"}, ["other has a failure"]),
        (EXPLAINED | {"other": '<skipped message="no Go"/>'}, ["could not run: no Go"]),
        ({"listed": "<failure>another cause</failure>"}, ["listed has a failure"]),
        ({"listed": ""}, ["listed passes"]),
        ({}, ["listed did not run", "ran no test"]),
    ],
)
def test_a_report_must_match_the_list(tmp_path, cases, words):
    xml = "".join(
        f'<testcase classname="tests.test_a" name="{name}">{cases[name]}</testcase>' for name in cases
    )
    (report := tmp_path / "report.xml").write_text(f"<testsuite>{xml}</testsuite>")
    for expected, problem in zip(words, LISTED.judge(report, ["tests"]), strict=True):
        assert expected in problem


@pytest.mark.parametrize(
    ("pattern", "case", "problems"),
    [
        ("listed[*]", 'classname="tests.test_a" name="listed[1]"><failure>renamed</failure>', 0),
        ("listed[*]", 'classname="tests.test_a" name="listed[1]">', 1),
        ("listed[*]", 'classname="tests.test_a" name="listed_too"><failure>renamed</failure>', 2),
        ("*", 'classname="" name="tests.test_a"><error>renamed</error>', 0),
        ("listed", 'classname="" name="tests.test_a"><error>renamed</error>', 2),
    ],
)
def test_every_case_that_a_pattern_matches_must_fail(tmp_path, pattern, case, problems):
    (report := tmp_path / "report.xml").write_text(f"<testsuite><testcase {case}</testcase></testsuite>")
    listed = Differences(failures=[Failure("private name", "", "tests/test_a.py", [pattern], "renamed")])
    assert len(listed.judge(report, ["tests"])) == problems


@pytest.mark.parametrize(
    ("released", "current", "stale"), [("old", "new", False), ("new", "new", True), ("old", "old", True)]
)
def test_an_edit_is_stale_unless_only_the_released_test_needs_it(tmp_path, released, current, stale):
    (tree := tmp_path / "tree").mkdir()
    (tree / "a").write_text(released)
    (tmp_path / "a").write_text(current)
    problems = Differences(edits=[Edit("private name", "", "a", "old", "new")]).edit(tree, tmp_path)
    assert (bool(problems), (tree / "a").read_text()) == (stale, released if stale else "new")


def test_a_library_that_cannot_be_built_fails(tmp_path):
    (problem,) = run(Part("unit-go"), tmp_path, LISTED, [])
    assert "`make unit-go` failed" in problem


def test_the_release_check_runs_every_part_and_every_listed_failure():
    assert {suite.command.split()[-1] for suite in SUITES if "last_release" in suite.command} == set(PARTS)
    folders = tuple(folder for part in PARTS.values() for folder in part.folders.split())
    assert [each.file for each in read_differences().failures if not each.file.startswith(folders)] == []


def test_each_break_has_one_upgrade_step_in_the_changelog():
    newer, found, _ = (PROJECT / "CHANGELOG.md").read_text().partition(f"\n## {LAST_VERSION} ")
    assert found
    assert read_differences().compare_steps(newer) == []


@pytest.mark.parametrize(
    ("breaks", "steps", "named", "problem"),
    [
        ("A", "A", "A", None),
        ("AB", "A", "A", "lacks the upgrade step 'B'"),
        ("AA", "A", "A", "lacks the upgrade step 'A'"),
        ("A", "AB", "A", "lacks the break 'B'"),
        ("A", "A", "B", "lacks the break 'B'"),
    ],
)
def test_a_break_or_a_step_without_the_other_is_found(breaks, steps, named, problem):
    listed = Differences(
        edits=[Edit("break", named, "", "", "")], breaks=[Break(step, "") for step in breaks]
    )
    headings = "".join(f"\n#### {step}\n" for step in steps)
    problems = listed.compare_steps(f"## Unreleased\n\n### Upgrade steps\n{headings}\n### Added\n\n#### B\n")
    assert [problem in each for each in problems] == ([True] if problem else [])
