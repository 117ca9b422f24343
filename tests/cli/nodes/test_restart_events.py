"""What `ticketing events` tells of a rolling restart of real processes."""

import json

import pytest

pytestmark = pytest.mark.process


def test_a_healthy_rolling_restart_takes_at_most_12_lines(cluster):
    cluster.ok("node", "start", "--all", "--detach")
    cluster.ok("node", "restart", "--rolling", "--reason", "upgrade")
    reports = [json.loads(line) for line in cluster.ok("events", "--json", "--limit", "0").splitlines()]
    began_ms = min(report["time_ms"] for report in reports if report["kind"] == "audit")
    # Stalls are the test machine's, and a healthy cluster has none.
    story = cluster.ok("events", "--since", str(began_ms), "--kind", "leader,member,clock,lock,audit")
    assert len(story.splitlines()) <= 12, story
    assert (story.count("asked (upgrade)."), story.count("is back, with its saved state.")) == (4, 3), story
    assert "majority" not in story
    assert "clock" not in story
    assert len(cluster.ok("events", "--since", str(began_ms), "--all").splitlines()) > 30
    # A text log stays text in the next process.
    log = (cluster.path / "node-1/node.log").read_text()
    assert "node-1 is back, with its saved state." in log
    assert '"event"' not in log
