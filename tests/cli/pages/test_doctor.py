"""`doctor` on a terminal."""

from pathlib import Path

from tests.support.golden import assert_golden
from tests.support.statuses import replies, voter
from tests.support.terminal import terminal
from ticketing.cli.commands.doctor import report
from ticketing.console.result import print_result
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
