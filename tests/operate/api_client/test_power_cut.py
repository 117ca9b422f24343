"""`doctor` says beforehand whether the cluster would recover by itself, and `status` names what is in the way."""

import pytest

from tests.support.statuses import outsider, replies, voter
from ticketing.operate.api_client.health import cluster_health
from ticketing.operate.diagnostics.checks import recovery

FLIPPED = {"restart_needed": ["cluster.auto_recover"]}


def node(number, *, auto_recover=True, body=None, **process):
    body = body or voter(number, leads=1)
    membership = {"auto_recover": auto_recover, "cluster": "digest"}
    return body | {"membership": membership, "process": {"recovery_obstacle": ""} | process}


def answer(*bodies):
    found = list(recovery(replies(*bodies)))
    assert all(finding.remedy for finding in found[1:])
    return found[0].level, " ".join(str(finding.problem) for finding in found)


def codes(*bodies):
    return [finding.code for finding in cluster_health(replies(*bodies)).findings]


def test_a_healthy_cluster_would_recover():
    assert answer(node(1), node(2), node(3))[0] == "ok"
    assert "would recover by itself" in answer(node(1), node(2), node(3))[1]
    assert codes(node(1), node(2), node(3)) == []


def test_a_cluster_without_auto_recover_gets_an_answer_but_no_warning():
    bodies = [node(number, auto_recover=False, recovery_obstacle="on NFS") for number in (1, 2, 3)]
    assert answer(*bodies) == (
        "ok",
        (
            "the cluster would need `ticketing form`, because auto_recover is not set."
            " Recommended: set `auto_recover = true` under [cluster] in every node.toml"
        ),
    )
    assert codes(*bodies) == []


def test_a_standalone_node_needs_no_setting():
    body = node(1, auto_recover=False, body=voter(1, leads=1, size=1, standalone=True))
    assert "would recover by itself" in answer(body)[1]


@pytest.mark.parametrize(
    ("third", "reason", "code"),
    [
        (None, "this machine cannot check node-3", "unreachable"),
        (node(3, auto_recover=False), "auto_recover is not set on node-3", "auto_recover_differs"),
        (node(3, **FLIPPED), "auto_recover is not set on node-3", "auto_recover_differs"),
        (node(3, recovery_obstacle="on NFS"), "node-3: on NFS", "auto_recover_blocked"),
        (node(3, restart_needed=["cluster.delta_ms"]), "different [cluster] settings", "restart_needed"),
        (node(3, reload_fault="line 3"), "node-3 may not start", "reload_failed"),
        (node(3, certificate_fault="expired"), "node-3 could not connect", "certificate_invalid"),
        (node(3) | {"disk_fault": "state/ is full"}, "state/ is full", "disk_failed"),
        (node(3, body=outsider(3)), "does not include node-3", "not_voter"),
    ],
)
def test_each_obstacle_is_named(third, reason, code):
    verdict, text = answer(node(1), node(2), third)
    assert (verdict, reason in text) == ("warning", True), text
    assert code in codes(node(1), node(2), third)


def test_a_node_that_no_peer_hears_is_a_certain_obstacle():
    verdict, text = answer(*(node(number, body=voter(number, leads=1, down=[3])) for number in (1, 2)), None)
    assert (verdict, "would not recover" in text, "node-3" in text) == ("warning", True, True), text


def test_a_learner_is_an_obstacle_until_it_votes():
    leader = node(1)
    leader["raft"]["members"].append({"place": "node-3", "node_id": "4", "role": "learner"})
    assert "membership change" in answer(leader, node(2), node(3))[1]


def test_a_setting_that_waits_for_a_restart_already_counts():
    assert answer(node(1), node(2), node(3, auto_recover=False, **FLIPPED))[0] == "ok"


def test_the_answer_gives_the_longest_wait_of_any_node():
    bodies = [node(number) for number in (1, 2, 3)]
    assert "wait" not in answer(*bodies)[1]
    bodies[0]["membership"]["crash_wait_s"], bodies[2]["membership"]["crash_wait_s"] = 30, 250
    assert "would then wait 250 s" in answer(*bodies)[1]


@pytest.mark.parametrize(("configured", "expected"), [(500, []), (1000, ["delta_not_applied"])])
def test_a_clock_limit_that_the_domain_does_not_use_is_reported(configured, expected):
    leader = node(1) | {"clock": {"delta_ms": 500.0}}
    assert codes(leader, node(2), node(3, settings={"cluster.delta_ms": configured})) == expected


@pytest.mark.parametrize(
    ("key", "command"), [("limits.keys", "node restart"), ("cluster.delta_ms", "node stop")]
)
def test_a_changed_setting_gets_the_step_that_applies_it(key, command):
    (finding,) = cluster_health(replies(node(1), node(2), node(3, restart_needed=[key]))).findings
    assert finding.remedy.command.words.startswith(command)
