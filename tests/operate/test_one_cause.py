"""`status`, `doctor` and the lock commands name the root cause, and a command for the host that needs it."""

import dataclasses
import shlex

import pytest

from tests.support.statuses import outsider, replies, voter
from ticketing.cli.commands.status_page import next_steps
from ticketing.common.inputs.client_file import read_admin_file
from ticketing.operate.api_client.client import AdminAccess, diagnose_replies
from ticketing.operate.api_client.finding import failed
from ticketing.operate.api_client.health import cluster_health
from ticketing.operate.api_client.ports import wrong_port
from ticketing.operate.diagnostics import checks
from ticketing.protocol.reports.models import Member

HOSTS = {"node-1": "a.example", "node-2": "b.example", "node-3": "c.example"}
REPLACE = "`ticketing node replace --node node-3 --host HOST --form`"
REFUSING = {"has_permit": False, "lost_voters": ["node-2", "node-3"]}


def on_hosts(answers, *, ssh=False):
    return [
        dataclasses.replace(
            reply, address=f"{HOSTS[reply.name]}:7225", login=f"ssh root@{HOSTS[reply.name]}" * ssh
        )
        for reply in answers
    ]


def third_is_cut_off(role, clock="stale"):
    leader, follower = (voter(number, leads=1, down=[3]) for number in (1, 2))
    leader["raft"]["members"][2]["heard_ms"] = 8_000
    leader["clock"]["peers"] = [
        {"place": "node-2", "verdict": clock},
        {"place": "node-3", "verdict": "stale"},
    ]
    return replies(leader, follower, voter(3, down=[1, 2], role=role))


@pytest.mark.parametrize(("role", "code"), [("candidate", "candidate"), ("follower", "cut_off")])
def test_a_partition_is_one_finding_that_names_the_network(role, code):
    answers = third_is_cut_off(role, clock="inside")
    first = cluster_health(answers).findings[0]
    assert (first.code, first.nodes) == (code, ("node-3",))
    found = [*checks.clocks(answers, answers[0].status.wall_ms), *checks.statuses(answers)]
    (failure,) = (finding for finding in found if finding.level != "ok")
    assert failure.level == "fault"
    assert str(failure.problem).startswith("node-3 is running, but is cut off from node-1 and node-2")
    assert "one more node failure" in str(failure.problem)
    assert "peer ports of node-1, node-2 and node-3" in str(failure.remedy)


def test_a_wrong_clock_beside_a_partition_is_still_reported():
    answers = third_is_cut_off("candidate", clock="outside")
    (failure,) = (each for each in checks.statuses(answers) if each.code == "clocks")
    assert "node-2" in failure.problem


def test_a_restarted_node_is_not_cut_off():
    leader = voter(1, leads=1, restarted=[3])
    leader["raft"]["members"][2]["heard_ms"] = 8_000
    findings = cluster_health(replies(leader, voter(2, leads=1), outsider(3, members=[1, 2]))).findings
    assert findings[0].code == "not_voter"


def test_members_that_answer_have_not_exited_although_they_refuse_each_other():
    lost = [
        {"has_permit": False, "lost_voters": [f"node-{n}" for n in others]}
        for others in ((2, 3), (1, 3), (1, 2))
    ]
    bodies = (voter(n, down={1, 2, 3} - {n}, membership=lost[n - 1]) for n in (1, 2, 3))
    answers = on_hosts(replies(*bodies))
    diagnosis = diagnose_replies(answers)
    assert next(checks.statuses(answers)).problem == diagnosis.summary
    assert diagnosis.state == "majority_unreachable"
    assert "which are running" in diagnosis.cause
    assert "firewalls" in str(diagnosis.advice)
    assert "form" not in str(diagnosis.advice)


def test_a_refused_connection_proves_no_exit():
    answers = replies(voter(1, down=[2, 3], membership=REFUSING), None, None)
    assert "may still be running, if a firewall" in str(diagnose_replies(on_hosts(answers)).cause)
    assert "firewall" in str(diagnose_replies(answers).cause)


@pytest.mark.parametrize(
    ("member", "lag"),
    [
        (Member(lag=3, heard_ms=50), 3),
        (Member(lag=0, heard_ms=9_000), None),
        (Member(lag=0, linked=False), None),
    ],
)
def test_a_silent_node_has_no_known_lag(member, lag):
    assert member.known_lag == lag


@pytest.mark.parametrize(
    ("ssh", "start"),
    [
        (
            True,
            "`ssh root@b.example systemctl start ticketing@node-2` and `ssh root@c.example systemctl start",
        ),
        (False, "node-2 on b.example and node-3 on c.example"),
    ],
)
@pytest.mark.parametrize("first", [None, voter(1, down=[2, 3]), voter(1, down=[2, 3], membership=REFUSING)])
def test_the_advice_in_an_outage_names_the_hosts(first, ssh, start):
    diagnosis = diagnose_replies(on_hosts(replies(first, None, None), ssh=ssh))
    assert start in str(diagnosis.advice)
    assert "ticketing node start" not in str(diagnosis.advice)
    assert ("a.example" in str(diagnosis.advice)) == (first is None)
    assert "systemctl start" in diagnosis.command


def test_a_node_that_is_down_gets_the_command_for_its_host():
    answers = on_hosts(replies(voter(1, leads=1, down=[3]), voter(2, leads=1, down=[3]), None), ssh=True)
    command = "`ssh root@c.example systemctl start ticketing@node-3`"
    assert command in map(str, next_steps(cluster_health(answers), answers))
    assert any(command in str(finding.remedy) for finding in checks.statuses(answers))
    # A start reports success for a process that hangs, and for one that exits again.
    for words in ("systemctl restart", "journalctl -n 20 -u"):
        other = command.replace("systemctl start", words)
        assert other in map(str, next_steps(cluster_health(answers), answers))
        assert any(other in str(finding.remedy) for finding in checks.statuses(answers))


@pytest.mark.parametrize(
    ("ssh", "push", "login"),
    [
        ("root@a.example", "", ["ssh", "root@a.example"]),
        (
            "me@a.example",
            'sudo = true\nssh_options = ["-J", "a b"]',
            ["ssh", "-J", "a b", "me@a.example", "sudo"],
        ),
        ("ticketing@a.example", "", []),
        ("", "", []),
    ],
)
def test_the_login_follows_admin_toml(tmp_path, ssh, push, login):
    file = tmp_path / "admin.toml"
    file.write_text(
        f'token = "t"\ntls = "off"\n[[nodes]]\nname = "a"\nadmin = "a.example"\nssh = "{ssh}"\n[push]\n{push}\n'
    )
    assert shlex.split(AdminAccess.of(read_admin_file(file)).logins.get("a", "")) == login


@pytest.mark.parametrize(
    ("bodies", "offered"),
    [
        ((outsider(1, down=[3]), outsider(2, down=[3]), None), True),
        ((voter(1, restarted=[2], down=[3]), outsider(2, down=[3]), None), True),
        ((outsider(1, down=[3], forming=True), outsider(2, down=[3]), None), True),
        ((outsider(1, down=[3], permit=True), outsider(2, down=[3], permit=True), None), False),
        ((voter(1, leads=1, down=[3]), voter(2, leads=1, down=[3]), None), False),
    ],
)
def test_replace_with_form_is_offered_only_after_the_majority_was_lost(bodies, offered):
    assert (REPLACE in str(diagnose_replies(on_hosts(replies(*bodies))).advice)) == offered


def test_a_peer_or_admin_port_is_named():
    addresses = {"client": "a:5225", "peer": "a:6225", "admin": "a:7225"}
    answers = replies(voter(1, leads=1, addresses=addresses), None)
    assert [port and port.kind for port in (wrong_port(each, answers) for each in addresses.values())] == [
        None,
        "peer",
        "admin",
    ]
    (found,) = checks.with_wrong_ports(
        [failed("certificates", "a:6225", "TLS failed", "check the CA")], answers
    )
    assert (found.code, found.problem) == ("ports", "is the peer port of node-1, not its client port")
    assert "a:5225" in found.remedy


@pytest.mark.parametrize("ssh", [True, False])
def test_the_first_start_enables_the_unit(ssh):
    answers = replies(outsider(1, down=[3], permit=True), outsider(2, down=[3], permit=True), None)
    command = diagnose_replies(on_hosts(answers, ssh=ssh)).command
    assert command == "ssh root@c.example " * ssh + "systemctl enable --now ticketing@node-3"


def test_an_unreachable_client_port_gets_a_hint_unless_all_nodes_are_down():
    def hint(address, answers):
        found = [failed("ports", address, "client port: timed out")]
        return checks.with_port_hints(found, answers)[0].remedy

    answers = replies(voter(1, leads=1, addresses={"client": "a:5225"}))
    assert hint("a:5225", answers).startswith("node-1 is running, so check that no firewall")
    assert "the client address of a running node" in hint("a:1", answers) == hint("a:1", [])
    assert hint("a:5225", replies(None)) == ""


def test_a_recovery_that_needs_an_operator_is_not_called_automatic():
    bodies = [outsider(number) for number in (1, 2, 3)]
    for body in bodies:
        body["membership"] |= {"auto_recover": True, "waiting_for": ["node-3: recovery needs an operator"]}
    cause = str(diagnose_replies(on_hosts(replies(*bodies))).cause)
    assert cause.endswith("has not formed a new domain yet (node-3: recovery needs an operator)")
    assert "by itself" not in cause
