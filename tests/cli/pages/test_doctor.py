"""`doctor` on a terminal."""

from pathlib import Path

from tests.support.golden import assert_golden
from tests.support.statuses import replies, voter
from tests.support.terminal import terminal
from ticketing.cli.commands.doctor import report
from ticketing.operate.console.result import print_result
from ticketing.operate.diagnostics import checks


def test_failures_come_first_and_equal_findings_share_a_line():
    few_files = {"process": {"client_connections_max": 800, "client_connections": 700}}
    clusters = [
        replies(*(voter(number, leads=1) for number in (1, 2, 3))),
        replies(*(voter(number, leads=1, down=[3], **few_files) for number in (1, 2)), None),
        replies(voter(1, down=[2, 3]), None, None),
    ]
    with terminal() as shown:
        for answers in clusters:
            print("$ ticketing doctor")
            print_result(report([*checks.statuses(answers), *checks.recovery(answers)]), as_json=False)
    assert_golden(Path(__file__).with_name("golden") / "doctor.txt", shown.lines)


def test_pure_python_is_a_note_on_a_terminal_and_no_warning():
    builds = {1: {"compiled": False}, 2: {"compiled": True}, 3: {}}
    found = list(checks.statuses(replies(*(voter(n, leads=1, process=own) for n, own in builds.items()))))
    with terminal() as shown:
        print_result(report(found), as_json=False)
    page = " ".join(" ".join(shown.lines).split())
    assert {each.level for each in found} == {"ok"}
    assert "node-1 (build) runs in pure Python" in page
    assert (page.count("(build)"), "TICKETING_COMPILE=1" in page) == (1, True)
    assert ["pure Python" in str(list(report(found, show_all=every).text)) for every in (False, True)] == [
        False,
        True,
    ]
