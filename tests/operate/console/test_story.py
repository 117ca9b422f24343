"""The story of reports that arrive one by one, as in `events --follow`."""

import pytest

from ticketing.operate.api_client.events import Report
from ticketing.operate.api_client.stored_events import with_values
from ticketing.operate.console.story.folding import shorten
from ticketing.operate.console.story.story import Pacer, Story, tell
from ticketing.protocol.reports.audit import Code
from ticketing.protocol.reports.models import AuditAction, Contact, StreamEvent

START_MS = 1_800_000_000_000


def report(second, node, kind, what="", message="", **fields):
    """Return a report in the form of 1.4, unless `fields` has the newer values."""
    return Report(node, with_values(StreamEvent(kind, what, START_MS + 1000 * second, **fields)), {}, message)


def audit(second, node, event, **facts):
    return report(second, node, "audit", event=event, facts=facts)


def command(second, node, route, event="admin command", **facts):
    return audit(second, node, event, command=route, who="root@ops at 10.0.0.9", **facts)


def told(*reports):
    return [line.text for line in shorten(tell(reports))]


def followed(*reports, seconds=60):
    """Return each printed sentence with the second in which it appeared."""
    story, pacer, waiting, printed = Story(), Pacer(), list(reports), []
    for tick in range(4 * seconds):
        now_s = tick / 4
        while waiting and waiting[0].time_ms <= START_MS + 1000 * now_s:
            story.add(waiting.pop(0), now_s)
        printed += [(int(now_s), line.text) for line in pacer.pace(story.take_new(now_s), now_s)]
    return printed


RESTART = (
    audit(0, "a", "leave to stop given to b"),
    command(0.1, "b", "POST /v1/leave", why="upgrade"),
    report(0.2, "b", "node", "unreachable", "b is unreachable (the connection was lost)"),
    report(0.5, "a", "member", "lost", place="b"),
    report(0.6, "c", "member", "lost", place="b"),
    audit(5, "b", "resumed"),
    report(5.1, "b", "leader", role="follower"),
    report(5.1, "b", "gate", "gate", gate="closed"),
    report(5.1, "b", "member", "redundancy", redundancy=-1),
    report(5.2, "a", "member", "returned", place="b"),
    report(5.3, "b", "node", "reachable", "b is reachable again"),
    report(7, "b", "leader", leader=Contact("a"), term="2"),
    report(7, "b", "gate", "gate", gate="open"),
    report(7, "b", "member", "redundancy", redundancy=1),
)


def test_restart_raises_no_alarm_whether_stored_or_followed():
    expected = ["b stopped, as root@ops asked (upgrade).", "b is back, with its saved state."]
    assert told(*RESTART) == expected
    assert followed(*RESTART) == list(zip((1, 6), expected, strict=True))


def test_lack_of_a_majority_is_printed_once_it_lasts():
    assert followed(*RESTART[5:9]) == [
        (1 + 5, "b is back, with its saved state."),
        (3 + 5, "b cannot reach a majority, and without one no locks are granted."),
    ]


def test_followed_refusals_are_printed_at_once_and_then_summed():
    refusals = [report(second, "a", "overload", "counts", counts={"busy_key": 2}) for second in range(21)]
    assert followed(*refusals) == [
        (1, "2 requests were refused: a key's queue was full."),
        (11, "20 requests were refused in the past 10 s: a key's queue was full."),
        (21, "20 requests were refused in the past 10 s: a key's queue was full."),
    ]


def test_node_that_only_the_reader_has_lost():
    assert told(RESTART[2], RESTART[10]) == [
        "b is unreachable (the connection was lost).",
        "b is reachable again.",
    ]


def test_crash_that_is_noticed_only_after_the_restart():
    assert told(
        report(0, "b", "leader", number=1, role="waiting"),
        report(0.1, "a", "member", "lost", place="b"),
        report(0.1, "a", "member", "returned", place="b"),
        report(0.2, "c", "member", "lost", place="b"),
        report(0.2, "c", "member", "returned", place="b"),
        audit(0.3, "b", "taken in as a learner"),
    ) == ["b stopped answering.", "b restarted without saved state, and joined the cluster."]


def test_flapping_node_folds_and_its_last_state_comes_last():
    flaps = [report(15 * n, "a", "member", ("lost", "returned")[n % 2], place="b") for n in range(9)]
    assert told(*flaps) == [
        "b answered again after 15 s (4 times in the past 90 s).",
        "b stopped answering (5 times in the past 2 min).",
    ]


def test_wrong_clock_is_measured_against_a_peer():
    closed = report(0, "b", "gate", "gate", gate="closed", outside=["a: outside, -4000.2 ms"])
    assert told(closed)[0].endswith("the clock of a is too far from its own (-4000.2 ms).")


@pytest.mark.parametrize(("source_ok", "blamed"), [(False, True), (None, True), (True, False)])
def test_only_a_failing_chrony_check_is_blamed(source_ok, blamed):
    (line,) = told(report(0, "b", "gate", "gate", gate="closed", source="chrony: x", source_ok=source_ok))
    assert ("chrony" in line, "cannot confirm" in line) == (blamed, not blamed)


def test_a_start_is_no_stall():
    stall = report(1, "b", "overload", "loop", longest_ms=2_000)
    assert told(stall)
    assert told(audit(0, "b", "resumed"), stall) == ["b is back, with its saved state."]


def test_disk_that_is_still_too_full_for_the_history():
    assert told(
        report(0, "b", "member", "history", fault="/srv/b/state/history/grants: the disk is full"),
        report(1, "b", "member", "disk", fault="no space"),
        report(2, "b", "member", "disk"),
    ) == [
        "b cannot record the history of locks: history/grants: the disk is full.",
        "b cannot write its state directory: no space.",
        "b can write its state directory again, but still cannot record the history.",
    ]


def test_commands_and_unknown_audit_reports():
    refused = "admin command refused"
    assert told(
        command(0, "b", "POST /v1/transfer", refused, reason="send the request to the leader, a"),
        command(1, "b", "POST /v1/leave", refused, reason="c is down"),
        audit(2, "a", "resize: the voters become a, b, c"),
        audit(3, "a", "from a newer node", message="Something new happened."),
    ) == [
        "root@ops asked b to stop, but it refused: c is down.",
        "The cluster now consists of a, b, c.",
        "a reports: Something new happened.",
    ]


@pytest.mark.parametrize(
    ("event", "facts", "expected"),
    [
        (
            "b: learner 4:13f0 removed: it did not respond",
            {},
            "b could not join the cluster: it did not respond.",
        ),
        (
            "b: replacement 1f@e7 undone by kim at ::1: a: b",
            {},
            "The replacement of b was undone (kim at ::1: a: b).",
        ),
        ("resize to a, b, c planned (kim: more (soon))", {}, "A resize to a, b, c began (kim: more (soon))."),
        ("resize undone (kim: no reason given)", {}, "The resize was undone (kim: no reason given)."),
        (
            "replacement announced",
            {"of": "b", "who": "kim at ::1"},
            "The replacement of b began, as kim asked.",
        ),
        (
            "own clock outside: giving the lead away",
            {},
            "a hands over the leadership, because it fails the clock check.",
        ),
        (
            "transferring leadership",
            {"message": "This node has missed a change of tokens. Transferring leadership."},
            "a hands over the leadership, because it has missed a change of tokens.",
        ),
        (
            "transferring leadership",
            {"message": "This node cannot write its state directory. Transferring leadership."},
            "a hands over the leadership, because it cannot write its state directory.",
        ),
        ("b: 4:13f0 at h:6225 is added as a learner to replace 1:efb0 (rejoin; x: y)", {}, None),
        ("b: replaced, 4:13f0 is its voter now", {}, None),
        ("a: the voter to replace is the leader; transferring leadership to b first", {}, None),
        ("member removed", {"of": "b"}, None),
        ("node list changed", {"nodes": "a, b, c"}, None),
    ],
)
def test_audit_events_that_old_nodes_stored(event, facts, expected):
    assert told(audit(0, "a", event, **facts)) == ([expected] if expected else [])


def test_the_story_follows_the_action_and_not_the_words():
    actions = (AuditAction(Code.REPLACEMENT_ANNOUNCED, "b"), AuditAction(Code.CAUGHT_UP, "b"))
    assert told(*(report(0, "a", "audit", event="resumed", action=action) for action in actions)) == [
        "The replacement of b began.",
        "The new b has replaced the old one.",
    ]


def test_action_of_a_newer_node_is_told_in_its_own_words():
    newer = report(0, "a", "audit", event="something new", action=AuditAction("new"))
    assert told(newer) == ["a reports: Something new."]
