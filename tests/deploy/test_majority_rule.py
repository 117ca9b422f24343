"""Nothing that Helm or the admin pod starts removes a node that the majority needs."""

from random import Random
from types import SimpleNamespace

import pytest

from ticketing.operate.api_client.client import Reply
from ticketing.operate.deploy.kubernetes.pods import NodePod, NodeSet
from ticketing.operate.deploy.kubernetes.release import Release, ReleaseState, Settings
from ticketing.operate.kubernetes import pre_stop
from ticketing.operate.kubernetes.admin_plan import Memory, Observation, SizeStep, decide, decide_size

RELEASE = Release("locks", "shop", "cluster.local", 3, Settings(), False, False, False, [], False, "locks")
MEMBER = {"domain": "1.a", "role": "leader", "serving": True}
DOWN = {"running": False, "ready": False}

# What is true of a node, how Kubernetes reports its pod, and what it responds.
FATES = {
    "votes": ({}, MEMBER),
    "votes unseen": ({"ready": False}, None),
    "votes unreported": (DOWN, MEMBER),
    "dead unreported": ({}, None),
    "resumes": (DOWN | {"restarting": True}, None),
    "has no domain": ({"ready": False}, {"domain": None}),
    "has no worker": (DOWN | {"scheduled": False}, None),
    "cannot start": (DOWN, None),
}


def releases():
    """Yield random releases, as the fates of their pods and their nodes' replies."""
    draw = Random(1)
    for _ in range(3_000):
        fates, replies, health = {}, [], draw.random()
        for number in range(1, draw.choice((4, 6))):
            fate = "votes" if draw.random() < health else draw.choice(list(FATES))
            (fields, status), deleted = FATES[fate], draw.random() < 0.3
            fields = fields | {"terminating": deleted, "evicted": deleted and draw.random() < 0.2}
            fates[pod := NodePod(number, str(number), draw.choice(("old", "new")), **fields)] = fate
            replies.append(Reply(pod.node, "127.0.0.1:1", status and status | {"place": pod.node}))
        yield draw, fates, replies


@pytest.mark.costly
def test_admin_pod_deletes_no_member_and_spreads_no_unproven_values():
    deleted = set()
    for draw, fates, replies in releases():
        node_set = NodeSet(len(fates), draw.choice(("new", "new", None)), rolls_all=draw.random() < 0.9)
        state = ReleaseState(never_formed=draw.random() < 0.3)
        seen = Observation(0, state, "", node_set, list(fates), {}, replies)
        proven = any(
            pod.revision == "new" and fate in ("votes", "has no domain") for pod, fate in fates.items()
        )
        for pod in decide(RELEASE, seen, Memory(freed_worker=draw.random() < 0.3)).delete:
            deleted.add(fates[pod])
            assert (
                pod.revision == "new" or proven or (state.never_formed and "votes" not in fates.values())
            ), seen
    assert deleted == {"has no domain", "has no worker", "cannot start"}


def test_hooks_that_decide_at_once_leave_a_majority():
    stops = 0
    for _, fates, replies in releases():
        voters, majority = (
            {pod for pod, fate in fates.items() if fate.startswith("votes")},
            len(fates) // 2 + 1,
        )
        waiting = {pod for pod in voters if pod.terminating and not pod.evicted}
        agrees = len(voters) > majority
        stopping = {
            pod for pod in waiting if pre_stop.may_stop(pod, list(fates), replies, leader_agrees=agrees)
        }
        if stopping and "votes" in fates.values():
            stops += 1
            assert sum(not pod.evicted for pod in voters - stopping) >= majority, fates
        if waiting and all(fate == "votes" and not pod.evicted for pod, fate in fates.items()):
            assert stopping, "the hooks wait for each other"
    assert stops > 100


@pytest.mark.parametrize("revision", ["typo", "old"])
def test_corrected_values_replace_only_values_that_never_worked(revision):
    pods = [NodePod(1, "1", revision, obstacle="ImagePullBackOff", **DOWN)]
    node_set = NodeSet(3, "new", rolls_all=True, last_complete="old")
    plan = decide(RELEASE, Observation(0, ReleaseState(), "", node_set, pods, {}, []), Memory())
    assert plan.delete == (pods if revision == "typo" else [])
    assert ("`kubectl --namespace shop delete pod locks-node-1`" in str(plan.notes["kept"])) == (
        revision == "old"
    )


@pytest.mark.parametrize(
    ("fault", "spare", "agrees"), [("full", 0, True), ("full", -1, False), (None, 0, False)]
)
def test_failed_disk_holds_up_no_rollout(monkeypatch, fault, spare, agrees):
    monkeypatch.setattr(pre_stop, "call", lambda *_: {"can_stop": False, "redundancy_after": spare})
    status = SimpleNamespace(place="node-1", role="leader", disk_fault=fault)
    replies = [SimpleNamespace(address="", status=status)]
    assert pre_stop._leader_agrees(None, replies, NodePod(1, "1", "old")) == agrees


def test_doubt_only_postpones_the_rescheduling_of_a_pod():
    pods, memory = [NodePod(1, "1", "new", scheduled=False, **DOWN)], Memory(freed_worker=True)
    for revision, deleted in ((None, []), ("new", pods), ("new", [])):
        plan = decide(RELEASE, Observation(0, ReleaseState(), "", NodeSet(3, revision), pods, {}, []), memory)
        assert plan.delete == deleted
        memory = plan.memory


def test_only_a_raised_value_grows_the_cluster():
    steps = [decide_size(5, 3, ReleaseState(applied_nodes=before)) for before in (0, 3, 5)]
    assert steps == [SizeStep.GROW, SizeStep.GROW, SizeStep.KEEP_SHRINK]
