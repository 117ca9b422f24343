"""The text log is in sentences, and a node's audit lines mean the same to new and to old commands."""

import ast
import re
from pathlib import Path

import msgspec
import pytest

import ticketing
from tests.server.node.fake_shell import formed
from ticketing.common.units import SECOND
from ticketing.operate.api_client.stored_events import with_values
from ticketing.protocol.reports import audit
from ticketing.protocol.reports.models import AuditAction, StreamEvent
from ticketing.server.shell.log_text import _TEMPLATES, describe


def log_calls():
    """Yield the level, the id and the field names of each call in the source. An id that is computed is None."""
    for package in ("server", "gateway"):
        for path in (Path(ticketing.__file__).parent / package).rglob("*.py"):
            for call in ast.walk(ast.parse(path.read_text())):
                name = isinstance(call, ast.Call) and getattr(call.func, "attr", getattr(call.func, "id", ""))
                if name in ("log", "_log") and len(call.args) == 2:
                    level, event = (getattr(each, "value", None) for each in call.args)
                    yield (
                        level,
                        event if isinstance(event, str) else None,
                        {each.arg for each in call.keywords},
                    )


def test_every_line_has_a_sentence():
    calls = list(log_calls())
    assert [event for level, event, names in calls if level == "audit" and "action" not in names] == []
    bare = {event for _, event, names in calls if event and names.isdisjoint({"message", "action"})}
    assert bare - _TEMPLATES.keys() == set()


@pytest.mark.parametrize("code", audit.Code)
def test_every_action_has_a_sentence(code):
    assert audit.sentence(AuditAction(code, "b"), "a", {}).endswith(".")


@pytest.mark.parametrize(
    ("event", "fields", "expected"),
    [
        ("giving the lead away", {"refused": None}, "a hands over the leadership, because it is stopping."),
        ("giving the lead away", {"refused": "busy"}, "a cannot hand over the leadership yet (busy)."),
        ("stopped", {"status": 0, "reason": "stopped at once"}, "a exits with code 0 (stopped at once)."),
        (
            "new",
            {"message": "Hm.", "on": ["b", "c"], "held_back": 3, "x": ""},
            "Hm. (on: b, c; held back: 3)",
        ),
        (
            "admin command",
            {"command": "POST /v1/leave", "id": "1f", "who": "kim at ::1", "action": AuditAction("command")},
            "kim at ::1 asked a to stop.",
        ),
        (
            "admin command",
            {"command": "POST /v1/revocations", "who": "kim at ::1", "action": AuditAction("command")},
            "kim at ::1 asked a to revoke a token.",
        ),
    ],
)
def test_text_of_a_line(event, fields, expected):
    assert describe(event, fields, "a") == expected


@pytest.fixture(scope="module")
def lines():
    """Every node's lines through a rejoin, and then a leader's stop and the election of another."""
    cluster = formed()
    lost = cluster.followers[0]
    lost.kill()
    cluster.world.run(4 * SECOND)
    lost.start()
    cluster.world.run(6 * SECOND)
    leader = cluster.leader
    leader.call(lambda: leader.up.begin_stop(force=False))
    cluster.world.run(6 * SECOND)
    return [(machine.spec.name, *line) for machine in cluster.machines for line in machine.lines]


def test_text_has_no_raft_ids_and_no_empty_fields(lines):
    texts = [describe(event, fields, node) for node, _, event, fields in lines]
    assert [text for text in texts if re.search(r"\b\d+:[0-9a-f]{4}\b|=|None", text)] == []
    assert any(re.search(r"is stopping \(stop approved by [abc]\)", text) for text in texts)


def test_a_later_leader_does_not_announce_the_replacement_again(lines):
    assert sum(event == "leading" for _, _, event, _ in lines) > 1
    assert sum("action" in fields and fields["action"].code == "replaced" for *_, fields in lines) == 1


def test_audit_ids_keep_their_words(lines):
    """Scripts match the words of an id, and so does the reader of stored events."""
    audited = [(event, dict(fields)) for _, level, event, fields in lines if level == "audit"]
    actions = [facts.pop("action") for _, facts in audited]
    assert {"learner_added", "caught_up", "replaced", "stop_approved"} <= {each.code for each in actions}
    old = [StreamEvent("audit", event=event, facts=msgspec.to_builtins(facts)) for event, facts in audited]
    assert [with_values(event).action for event in old] == actions
