"""`status` names the cluster's ID, its cluster version and its pauses, also without a leader."""

import json

from tests.support.statuses import voter
from tests.support.terminal import on_terminal

ID = "0123456789ab"
PAUSE = {
    "key": "k\x1b[2J",
    "prefix": False,
    "who": "[b]ops",
    "reason": "a\x1b[31m",
    "since_ms": 1,
    "until_ms": 0,
}


def test_the_id_comes_from_any_node_that_has_it(fake_admin, run_cli):
    fake_admin.statuses(
        voter(1, leads=1), voter(2, leads=1, cluster_id=ID, cluster_version=3), voter(3, leads=1)
    )
    found = json.loads(run_cli("status", "-o", "json")[1])
    assert (found["cluster_id"], found["cluster_version"], found["pauses"]) == (ID, 3, [])
    assert ["Cluster", "ID", ID] in [line.split() for line in on_terminal("status").lines]


def test_pauses_are_listed_as_plain_text_during_an_outage(fake_admin, run_cli):
    fake_admin.statuses(voter(1, down=[2, 3], controls={"pauses": 12, "oldest_pauses": [PAUSE]}), None, None)
    found = json.loads(run_cli("status", "--json")[1])
    assert (found["pauses"], found["more_pauses"]) == ([PAUSE], 11)
    shown = on_terminal("status", NO_COLOR="1")
    assert "\x1b" not in shown.raw + run_cli("status")[2]
    assert "[b]ops" in shown.raw
    assert "Only a leader can list 11 more pauses." in shown.raw
