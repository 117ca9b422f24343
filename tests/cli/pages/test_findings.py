"""Every kind of finding appears in each view and has an alert, or is listed here with the reason why not."""

import re
from pathlib import Path

import pytest

import ticketing
from tests.support.response_times import measured, sites
from tests.support.statuses import outsider, replies, voter
from ticketing import features
from ticketing.admin.details import DAY_MS
from ticketing.admin.errors import CertificateExpiredError
from ticketing.admin.health import cluster_health
from ticketing.cli.commands import clock, status
from ticketing.cli.commands.status_page import name_and_role, status_page
from ticketing.console.text import Tone
from ticketing.operate.diagnostics import checks
from ticketing.operate.restart import harm, leadership
from ticketing.tui.model import ClusterView, LockList, NodeView, Snapshot
from ticketing.tui.query import Query
from ticketing.tui.render import nodes, summary
from ticketing.tui.state import DashboardState

SOURCE = Path(ticketing.__file__).parent
NOW_MS = voter(1)["wall_ms"]


def merged(body, changes):
    """Apply nested changes. A number selects an item of a list."""
    for key, value in changes.items():
        old = body[key] if isinstance(key, int) else body.get(key)
        body[key] = merged(old, value) if old and isinstance(value, dict) else value
    return body


def cluster(leader=None, everyone=None, **third):
    changes = {1: leader or {}, 2: {}, 3: third}
    return [merged(merged(voter(n, leads=1), everyone or {}), own) for n, own in changes.items()]


def third_member(**values):
    return {"raft": {"members": {2: values}}}


LIMIT = {"causes": [{"code": "link", "nodes": ["node-2", "node-3"]}], "without": ["node-1"], "by_count": 2}
WRONG_TOKENS = {"count": 9, "first_ago_ms": 60_000, "sources": {"10.0.0.8": 9}}
RECOVERS = {"membership": {"auto_recover": True}}


def named(*tokens):
    return {"process": {"loaded": {"named_tokens": list(tokens), "read_only_tokens": []}}}


def setting(key, value):
    return {"process": {"settings": {key: value}}}


# A cluster that has the finding, and the words by which a view shows it.
CASES = {
    "unreachable": ([*cluster()[:2], None], "connection refused"),
    "stopping": (cluster(stopping=True), "is stopping"),
    "candidate": (cluster(role="candidate"), "requesting votes"),
    "not_voter": ([*cluster()[:2], outsider(3)], "has not joined"),
    "other_domain": (cluster(domain="9.aa"), "another domain"),
    "cut_off": (cluster(third_member(heard_ms=8_000)), "is cut off"),
    "not_responding": (cluster(third_member(alive=False)), "has not responded"),
    "not_serving": (cluster({"clock": {"gate": "closed"}}), "clocks apart|clock check fails"),
    "no_redundancy": (cluster({"raft": {"redundancy": 0}}), "only just returned"),
    "reduced_redundancy": (cluster({"raft": {"redundancy_limit": LIMIT}}), "cannot reach each other"),
    "clock_wrong": (cluster({"clock": {"peers": {1: {"verdict": "outside"}}}}), "node-3 is too far"),
    "time_source_failing": (cluster(clock={"gate": "closed", "source": "chrony: no"}), "cannot lead"),
    "time_source_lost": (
        cluster(clock={"source_ok": True, "source_lost": True, "source_error_ratio": 0.12}),
        "used 12% of the allowed",
    ),
    "clients_shut_out": (
        cluster({"clients": {"silent_ms": 20_000}}, clients={"present_ms": 20_000}),
        "none reaches",
    ),
    "authentication_failing": (cluster(clients={"wrong_tokens": WRONG_TOKENS}), "failed to authenticate"),
    "slow_leader": (measured(sites("abb")), "node-1, is slow"),
    "key_stuck": (cluster({"locks": {"stuck": {"key": "seat"}}}), "timed out"),
    "near_limit": (cluster(limits={"sessions": {"used": 9, "max": 10}}), "sessions is nearly reached"),
    "few_descriptors": (
        cluster(process={"client_connections": 90, "client_connections_max": 96}),
        "90 of 96 on node-3",
    ),
    "certificate_expired": (
        [*cluster(third_member(alive=True))[:2], CertificateExpiredError("tls", "expired")],
        "node-3 still votes",
    ),
    "settings_differ": (cluster(setting("limits.keys", 1), **setting("limits.keys", 2)), "keys differs"),
    "domain_refused": (cluster({"wall_ms": NOW_MS - 61 * DAY_MS}), "clients refuse"),
    "domain_ahead": (cluster({"wall_ms": NOW_MS - 9 * DAY_MS}), "days ahead"),
    "size_mismatch": ([*cluster()[:2], voter(3, leads=1, size=5, down=(4, 5))], "number of voters"),
    "tokens_outdated": (cluster(tokens={"outdated": True}), "missed a change"),
    "retired_host": (cluster(membership={"retired": [{"place": "node-2"}]}), "tried to join"),
    "config_outdated": (cluster(membership={"config_outdated": True}), "outdated node list"),
    "admin_file_outdated": ([*cluster(membership={"node_list": {"generation": 2}}), None], "was removed"),
    "auto_recover_differs": (cluster(RECOVERS), "auto_recover is not set"),
    "auto_recover_blocked": (cluster(everyone=RECOVERS, process={"recovery_obstacle": "on NFS"}), "on NFS"),
    "delta_not_applied": (cluster(setting("cluster.delta_ms", 800)), "not in effect"),
    "upgrade_unfinished": (
        cluster(everyone={"feature_level": features.CURRENT}, incarnation=str(1 << features.RESUME)),
        "one more restart",
    ),
    "credentials_differ": (cluster(named("a:1:1"), **named()), "disagree on the named"),
    "named_tokens_unsupported": (
        cluster(named("a:1:1"), process={"loaded": {"client_tokens": []}}),
        "rejects named",
    ),
    "certificate_invalid": (cluster(process={"certificate_fault": "wrong host"}), "wrong host"),
    "certificate_expiring": (cluster(process={"certificate_ends_ms": NOW_MS + DAY_MS}), "expires in"),
    "disk_failed": (cluster(disk_fault="no space"), "no space"),
    "history_failed": (cluster(process={"history_fault": "no space"}), "no space"),
    "reload_failed": (cluster(process={"reload_fault": "unknown key"}), "unknown key"),
    "restart_needed": (cluster(process={"restart_needed": ["limits.keys"]}), "needs a restart"),
    "legacy_sessions": (cluster(sessions={"legacy": 1}), "legacy acquire"),
}

# These can last for weeks and affect no lock meanwhile, so the dashboard keeps its few lines for the others.
NOT_IN_TOP = {
    *("domain_ahead", "retired_host", "config_outdated", "admin_file_outdated", "auto_recover_differs"),
    *("auto_recover_blocked", "delta_not_applied", "upgrade_unfinished", "restart_needed", "legacy_sessions"),
}
# The others say nothing about a clock.
IN_CLOCK = {"unreachable", "not_serving", "clock_wrong", "time_source_failing", "time_source_lost"}

ALERTS = {
    "unreachable": "NodeDown",
    "not_serving": "NotServing",
    "clients_shut_out": "ClientsShutOut",
    "certificate_invalid": "CertificateInvalid",
    "certificate_expiring": "CertificateExpiring",
    "disk_failed": "DiskFailed",
    "reload_failed": "ReloadFailed",
    # A node that does not vote is normal during a restart. It raises the alert if it uses up the redundancy.
    **dict.fromkeys(("no_redundancy", "stopping", "candidate", "not_voter", "other_domain"), "NoRedundancy"),
    "tokens_outdated": "TokensOutdated",
}
NO_ALERT = {
    "domain_refused": "only the clients know whether they allow a future domain",
    "size_mismatch": "it compares with admin.toml, which no node reads",
    "credentials_differ": "it needs fingerprints, which a read-only token must not see",
    "named_tokens_unsupported": "it needs fingerprints too",
}


def words(value):
    """Return the text in a page, a table or a line."""
    if isinstance(value, (list, tuple)):
        return " ".join(map(words, value))
    fields = getattr(value, "__match_args__", ())
    return (
        words([getattr(value, name) for name in fields])
        if fields and not hasattr(value, "parts")
        else str(value)
    )


def dashboard(answers):
    view = ClusterView([NodeView(each, each.status) if each.status else NodeView(each) for each in answers])
    state = DashboardState()
    state.snapshot = snapshot = Snapshot(1, NOW_MS, view, LockList(Query()))
    return [
        summary.health_line(state),
        summary.problems(state, snapshot, 999),
        summary.notices(state, snapshot, 999),
    ]


def test_every_kind_has_a_case_and_a_row_in_the_manual():
    source = "".join(path.read_text() for path in (SOURCE / "admin").glob("*.py"))
    assert set(re.findall(r'\b(?:Finding|about)\(\s*"(\w+)"', source)) == set(CASES)
    manual = (Path(__file__).parents[3] / "docs/operations/troubleshooting.md").read_text()
    assert [code for code in CASES if f"`{code}`" not in manual] == []


@pytest.mark.parametrize("code", CASES)
def test_each_view_shows_the_finding(code, monkeypatch):
    monkeypatch.setattr("time.time_ns", lambda: NOW_MS * 10**6)
    answers = replies(*CASES[code][0])
    health = cluster_health(answers)
    rows = [*checks.clocks(answers, NOW_MS), *checks.statuses(answers), *checks.recovery(answers)]
    views = {
        "status": list(status_page(health, answers, wide=False)),
        "piped status": list(status._show(health, answers)),
        "doctor": [row for row in rows if row.level != "ok"],
        "top": dashboard(answers),
        "clock": list(clock.report(answers).page),
    }
    omitting = [
        name for name, view in views.items() if not re.search(CASES[code][1], words(view), re.IGNORECASE)
    ]
    assert omitting == ["top"] * (code in NOT_IN_TOP) + ["clock"] * (code not in IN_CLOCK)
    (finding,) = health.having(code)
    if finding.needs_attention:
        assert views["status"][0].tone is not Tone.GOOD
        assert all(
            name_and_role(health, name, "follower", reachable=True)[0].tone is Tone.WARN
            for name in finding.nodes
        )
    assert clock.report(answers, check=True).code == 9 * bool(health.having(*IN_CLOCK - {"time_source_lost"}))
    if code in IN_CLOCK - {"unreachable"}:
        assert "clocks OK" not in words(views["top"])
        assert views["clock"][0].tone is not Tone.GOOD


@pytest.mark.parametrize("joint", [False, True])
def test_chrony_is_not_blamed_if_the_outgoing_voters_may_have_closed_the_gate(joint):
    bodies = cluster(clock={"gate": "closed", "source": "chrony"}, raft={"joint": joint})
    assert bool(cluster_health(replies(*bodies)).having("time_source_failing")) is not joint


@pytest.mark.parametrize(("code", "chosen"), [("time_source_lost", "node-3"), ("time_source_failing", None)])
def test_a_restart_hands_over_to_the_clients_node_unless_that_cannot_lead(code, chosen):
    bodies = [body | {"sessions": {"open": 0}} for body in CASES[code][0]]
    assert leadership.successor(cluster_health(replies(*bodies)), ["node-3"]) == chosen


def test_doctor_fails_its_clocks_check_while_the_gate_is_closed():
    rows = checks.statuses(replies(*CASES["not_serving"][0]))
    assert [(row.subject, row.level) for row in rows if row.code == "clocks"] == [("leader", "fault")]


def test_each_finding_that_fails_the_check_has_an_alert():
    found = [each for bodies, _ in CASES.values() for each in cluster_health(replies(*bodies)).findings]
    assert {each.code for each in found if each.level != "notice"} == {*ALERTS, *NO_ALERT}
    rules = (SOURCE / "deploy/chart/files/ticketing.rules.yml").read_text()
    assert set(ALERTS.values()) <= set(re.findall(r"alert: Ticketing(\w+)", rules))


@pytest.mark.parametrize("code", CASES)
def test_each_fault_forbids_a_restart_unless_a_restart_may_help(code):
    health = cluster_health(replies(*CASES[code][0]))
    (finding,) = health.having(code)
    allowed = finding.warning or code in ("credentials_differ", "domain_refused", "clients_shut_out")
    assert (finding not in harm.forbidding(health, curing=False)) == allowed


@pytest.mark.parametrize(
    ("bodies", "marked"),
    [
        (cluster(third_member(lag=1_000), process={"loop_busy": 0.7}), []),
        (cluster(third_member(lag=1_001)), ["entries behind"]),
        (cluster(process={"loop_busy": 0.71}), ["event loop CPU"]),
    ],
)
def test_only_top_shows_lag_and_load_because_they_change_within_seconds(bodies, marked):
    answers = replies(*bodies)
    view = ClusterView([NodeView(each, each.status) for each in answers])
    lines = nodes.node_lines(DashboardState(), view, view.nodes[2], 99)
    assert [line[0].text.strip() for line in lines if line[-1].tone is Tone.WARN] == marked
    assert (view.health.findings, {row.level for row in checks.statuses(answers)}) == ([], {"ok"})
    assert "details" not in view.health.as_json()


def test_a_halt_among_agreeing_clocks_is_blamed_on_chrony_or_its_settings():
    health = cluster_health(replies(*cluster(everyone={"clock": {"gate": "closed", "source": "chrony: no"}})))
    assert "correct the [clock] table" in str(health.diagnosis.advice)


def test_a_pending_change_gets_one_remedy():
    health = cluster_health(replies(*cluster(everyone={"process": {"restart_needed": ["limits.keys"]}})))
    assert [str(each.remedy) for each in health.findings] == ["run `ticketing node restart --rolling`"]


@pytest.mark.parametrize(
    ("match", "heard_ms", "lag"), [("0", 8_000, None), ("0", 20, 600), ("40", 8_000, 600)]
)
def test_lag_is_unknown_if_the_leader_has_never_heard_the_node(match, heard_ms, lag):
    bodies = cluster(third_member(match_index=match, heard_ms=heard_ms, lag=600))
    assert cluster_health(replies(*bodies)).nodes[2].lag == lag
