"""`doctor` reports a node that is down once, with its remedy. tests/cli/nodes follows the hint on real nodes."""

import dataclasses

import pytest

from tests.support.statuses import replies, voter
from ticketing.operate.api_client.finding import failed
from ticketing.operate.diagnostics import checks


def problems(answers):
    found = [*checks.clocks(answers, answers[0].status.wall_ms), *checks.statuses(answers)]
    return [finding for finding in found if finding.level != "ok"]


def third_is_down(**more):
    leader, follower = (voter(number, leads=1, down=[3], **more) for number in (1, 2))
    leader["clock"]["peers"][-1] |= {"place": "node-3", "verdict": "stale"}
    return replies(leader, follower, None)


@pytest.mark.parametrize(
    ("host", "command"),
    [
        ("127.0.0.1", "ticketing node start --node node-3"),
        ("host.example", "ticketing node replace --node node-3 --host HOST`"),
        ("pod.ticketing.default.svc", "kubectl --namespace default get pods"),
    ],
)
def test_one_finding_gives_the_cause_the_risk_and_the_remedy(host, command):
    (found,) = problems([dataclasses.replace(reply, address=f"{host}:7225") for reply in third_is_down()])
    assert found.problem.startswith("is down (connection refused); one more node failure")
    assert command in str(found.remedy)


@pytest.mark.parametrize(("heard_ms", "advice"), [(100, "firewall"), (5_000, "node start")])
def test_linked_node_is_down_only_if_it_is_silent(heard_ms, advice):
    others = [voter(number, leads=1) for number in (1, 2)]
    for body in others:
        body["raft"]["members"][2]["heard_ms"] = heard_ms
    (found,) = problems(replies(*others, None))
    assert advice in str(found.remedy)


def test_diagnosis_gives_the_only_advice_without_a_majority():
    found = problems(replies(voter(1, down=[2, 3]), None, None))
    assert {each.subject: bool(each.remedy) for each in found} == {
        "node-2": False,
        "node-3": False,
        "cluster": True,
    }


@pytest.mark.parametrize(("connections", "warned"), [(10, False), (700, True)])
def test_descriptor_limit_is_reported_if_it_is_near(connections, warned):
    found = problems(
        third_is_down(process={"client_connections_max": 800, "client_connections": connections})
    )
    assert any(finding.code == "limits" for finding in found) == warned


def test_ports_and_names_of_running_nodes_are_still_reported():
    answers = [dataclasses.replace(reply, address=f"{reply.name}:7225") for reply in third_is_down()]
    running, down = (
        [failed("ports", member.client, "refused"), failed("names", member.place, "unknown")]
        for member in answers[0].status.raft.members[1:]
    )
    assert checks.without_down_addresses([*running, *down], answers) == running


@pytest.mark.parametrize("majority", [None, {"wait_s": 30}], ids=["all", "majority"])
@pytest.mark.parametrize("hidden", [(3,), (2, 3)])
def test_a_node_that_only_this_machine_cannot_reach_is_not_dead(hidden, majority):
    membership = {"state": "member", "auto_recover": True, "majority": majority}
    process = {"recovery_obstacle": ""}
    bodies = (voter(number, leads=1, membership=membership, process=process) for number in (1, 2, 3))
    answers = replies(*(None if number in hidden else body for number, body in enumerate(bodies, 1)))
    text = " ".join(
        f"{each.problem!s} {each.remedy!s}" for each in [*problems(answers), *checks.recovery(answers)]
    )
    assert "check its address in admin.toml" in text
    assert [wrong for wrong in ("replace", "would not recover", "could not recover") if wrong in text] == []
