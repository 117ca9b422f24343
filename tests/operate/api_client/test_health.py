"""Findings derived from the statuses of all nodes."""

from dataclasses import replace

import pytest

from tests.support.statuses import outsider, replies, voter
from ticketing.operate.api_client.health import cluster_health
from ticketing.protocol.reports.expiry import DAY_MS

LEADER, SECOND, THIRD = (voter(n, leads=1) for n in (1, 2, 3))


def codes(*bodies):
    return [finding.code for finding in cluster_health(replies(*bodies)).findings]


def expiring_in(days):
    return {"process": {"certificate_periods_ms": [[0, LEADER["wall_ms"] + days * DAY_MS]]}}


@pytest.mark.parametrize(
    ("chain", "left"),
    [
        ([(0, 30)], None),
        ([(-22, 8)], None),
        ([(-23, 7)], "7 days"),
        ([(-0.7, 0.3)], None),
        ([(-0.875, 0.125)], "3 hours"),
        ([(-366, 31)], None),
        ([(-368, 29)], "29 days"),
        ([(0, 1), (-3000, 650)], None),
        ([(0, 1), (-3630, 20)], "20 days"),
    ],
)
def test_expiry_warning_needs_the_last_30_days_and_the_last_quarter_of_one_certificate(chain, left):
    third = THIRD | expiring_in(chain[0][1])
    periods = [[LEADER["wall_ms"] + days * DAY_MS for days in period] for period in chain]
    third["process"]["certificate_periods_ms"] = periods
    problems = [finding.problem for finding in cluster_health(replies(LEADER, SECOND, third)).findings]
    assert problems == ([f"the certificate of node-3 expires in {left}"] if left else [])


def test_healthy_cluster_reports_the_leaders_measurements():
    health = cluster_health(replies(LEADER | {"locks": {"held": 2, "future": 1}}, SECOND, THIRD))
    assert (health.served, health.leader, health.term, health.redundancy) == (True, "node-1", "7", 1)
    assert (health.findings, health.locks) == ([], {"held": 2, "future": 1})
    third = health.nodes[2]
    assert (third.lag, third.clock_difference_ms, third.clock_error_ms) == (0, 1.5, 0.25)


@pytest.mark.parametrize("stale", [{"raft": {"term": "6"}}, {"domain": "9.aa", "raft": {"term": "90"}}])
def test_the_leader_of_the_newest_domain_and_term_wins(stale):
    assert cluster_health(replies(LEADER | stale, voter(2, leads=2), THIRD)).leader == "node-2"


@pytest.mark.parametrize(
    ("third", "expected"),
    [
        (None, [("unreachable", "fault")]),
        (outsider(3), [("not_voter", "fault")]),
        (THIRD | {"role": "learner"}, [("not_voter", "fault")]),
        (THIRD | {"role": "candidate"}, [("candidate", "fault")]),
        (THIRD | {"stopping": True}, [("stopping", "fault")]),
        (THIRD | {"domain": "9.aa"}, [("other_domain", "fault")]),
        (THIRD | {"process": {"certificate_fault": "expired"}}, [("certificate_invalid", "fault")]),
        (THIRD | expiring_in(29), [("certificate_expiring", "warning")]),
        (THIRD | expiring_in(31), []),
        (THIRD | {"process": {"reload_fault": "no such file"}}, [("reload_failed", "warning")]),
        (THIRD | {"disk_fault": "cannot write state/leases.json"}, [("disk_failed", "fault")]),
        (THIRD | {"sessions": {"legacy": 1}}, [("legacy_sessions", "notice")]),
        (voter(3, leads=1, size=5, down=(4, 5)), [("size_mismatch", "fault")]),
    ],
)
def test_findings_about_one_node(third, expected):
    findings = cluster_health(replies(LEADER, SECOND, third)).findings
    assert [(finding.code, finding.level) for finding in findings] == expected
    assert all("node-3" in str(finding.message) for finding in findings)


@pytest.mark.parametrize(
    ("days", "allowed", "expected"),
    [
        (0, False, []),
        (12, False, ["domain_ahead"]),
        (61, False, ["domain_refused"]),
        (61, True, ["domain_ahead"]),
    ],
)
def test_tokens_that_are_dated_ahead(days, allowed, expected):
    leader = LEADER | {"wall_ms": LEADER["wall_ms"] - days * DAY_MS}
    health = cluster_health(replies(leader, SECOND, THIRD), allow_future_domain=allowed)
    assert [finding.code for finding in health.findings] == expected
    assert (bool(health.faults), health.warnings) == (expected == ["domain_refused"], [])


def test_cluster_wide_findings():
    assert codes(voter(1, leads=1, down=[3]), SECOND, THIRD) == ["no_redundancy"]
    assert codes(voter(1, leads=1, size=1)) == []
    assert codes(LEADER | {"clock": {"gate": "closed"}}, SECOND, THIRD) == ["not_serving"]
    assert codes(None, SECOND, THIRD) == ["unreachable", "not_serving"]
    assert codes(LEADER, SECOND, THIRD, None, None) == ["unreachable", "unreachable", "size_mismatch"]


@pytest.mark.parametrize("kind", ["client_tokens", "peer_secrets", "admin_tokens", "authorities"])
@pytest.mark.parametrize(
    ("loaded", "differ"), [("ab", False), ("ba", False), ("a", True), ("ac", True), ("", True)]
)
def test_shared_credentials_must_be_equal_as_sets(kind, loaded, differ):
    first = LEADER | {"process": {"loaded": {kind: ["a", "b"], "certificate": ["1"]}}}
    second = SECOND | {"process": {"loaded": {kind: list(loaded), "certificate": ["2"]}}}
    assert codes(first, second, THIRD) == ["credentials_differ"] * differ


def test_named_tokens_must_be_equal():
    def having(status, *tokens):
        return status | {"process": {"loaded": {"named_tokens": list(tokens), "read_only_tokens": []}}}

    leader = having(LEADER, "a:1:1")
    assert codes(leader, having(SECOND, "a:1:2"), THIRD) == ["credentials_differ"]


@pytest.mark.parametrize(("host", "pushes"), [("{}.example", True), ("{}.locks.default.svc", False)])
def test_an_outdated_admin_file_gets_advice_that_works_on_the_platform(host, pushes):
    listed = [
        {"place": name, "admin": f"{host.format(name)}:7225"} for name in ("node-1", "node-2", "node-3")
    ]
    leader = LEADER | {"membership": LEADER["membership"] | {"node_list": {"generation": 2, "nodes": listed}}}
    found = [
        replace(reply, address=f"{host.format(reply.name)}:7225")
        for reply in replies(leader, SECOND, THIRD, None)
    ]
    (notice,) = (item for item in cluster_health(found).findings if item.code == "admin_file_outdated")
    assert "node-4 was removed" in str(notice.message)
    assert ("config push" in str(notice.message)) == pushes
