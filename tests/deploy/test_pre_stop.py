"""When the chart's pre-stop hook ends. `test_majority_rule.py` has its decision that a node may stop."""

import asyncio
import base64
import json
import signal
import threading
import time
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from tests.support.raw_http import request, request_raw
from tests.support.standalone import standalone
from ticketing.operate.api_client.client import AdminAccess, Reply
from ticketing.operate.api_client.errors import AdminError
from ticketing.operate.deploy.kubernetes import api
from ticketing.operate.deploy.kubernetes.pods import NodePod, NodeSet, Workload
from ticketing.operate.kubernetes import pre_stop

WAIT_S, FUTILE_S = 100, pre_stop.FUTILE_S
ACCESS = AdminAccess(tuple((f"node-{n}", f"127.0.0.1:{n}") for n in (1, 2, 3)), "")
ROLLING, AWAY, REFUSED = (
    NodeSet(3, "new"),
    AdminError("kubernetes", ""),
    api.AccessRefusedError("kubernetes", ""),
)
EXPIRED = api.TokenExpiredError("kubernetes", "")
DELETED = [NodePod(n, str(n), "old", terminating=True, spare_s=WAIT_S) for n in (1, 2, 3)]
OWN, OTHER = DELETED[2], NodePod(2, "2", "old")
LEADER = {"domain": "1.a", "role": "leader", "serving": True}
FOLLOWER = {"domain": "1.a", "role": "follower", "leader_serves": True}
LEADERLESS = {"domain": "1.a", "role": "candidate"}


class World:
    """Runs the hook of node-3. Each list has one entry a second, and its last one stays.

    node-1 is down, unless an entry of `nodes` has three statuses.
    """

    def __init__(self, monkeypatch):
        self.now_s, self.notices = 0, []
        monkeypatch.setattr(pre_stop, "time", SimpleNamespace(monotonic=lambda: self.now_s, sleep=self.sleep))
        monkeypatch.setattr(pre_stop, "fetch_statuses", self.fetch_statuses)
        monkeypatch.setattr(pre_stop, "call", self.call)

    def sleep(self, seconds):
        self.now_s += seconds

    def current(self, entries):
        if isinstance(entry := entries[min(int(self.now_s), len(entries) - 1)], Exception):
            raise entry
        return entry

    def fetch_statuses(self, _access):
        statuses = zip(ACCESS.nodes, (None, *self.current(self.nodes))[-3:], strict=True)
        return [Reply(*node, status and status | {"place": node[0]}) for node, status in statuses]

    def call(self, _access, address, method, _path, body=None):
        if method == "POST":
            self.current(self.accepts)
            self.notices.append((address, body["in_s"]))
        return {"can_stop": len(self.current(self.nodes)) == 3}

    def run(
        self,
        first=(OWN,),
        pods=((OTHER, OWN),),
        sets=(ROLLING,),
        nodes=((LEADER, FOLLOWER),),
        accepts=(True,),
        shutdown=(False,),
    ):
        """Return how long the hook has waited."""
        self.nodes, self.accepts = nodes, accepts
        workload = SimpleNamespace(
            pod=lambda *_: self.current(first),
            pods=lambda: self.current(pods),
            node_set=lambda: self.current(sets),
            is_shutting_down=lambda _: self.current(shutdown),
        )
        pre_stop.wait_for_turn(workload, 3, lambda: ACCESS)
        return self.now_s


@pytest.fixture
def world(monkeypatch):
    return World(monkeypatch)


def later(**changes):
    return [(OTHER, OWN), (OTHER, OWN._replace(**changes))]


CASES = {
    "rollout": ({}, WAIT_S),
    "unreported rollout": ({"sets": [NodeSet(3, None)]}, WAIT_S),
    "rolled back meanwhile": ({"sets": [ROLLING, NodeSet(3, "old")]}, WAIT_S),
    "too few replicas": ({"sets": [NodeSet(1, "old")]}, WAIT_S),
    "deleted by hand": ({"sets": [NodeSet(3, "old")]}, 0),
    "scaled to zero": ({"sets": [ROLLING, NodeSet(0, "new")]}, 1),
    "uninstalled": ({"sets": [ROLLING, REFUSED]}, 1),
    "worker shuts down": ({"first": [OWN._replace(terminating=False)]}, 0),
    "evicted": ({"first": [OWN._replace(evicted=True)]}, 0),
    "short grace period": ({"first": [OWN._replace(hurried=True)]}, 0),
    "worker shuts down meanwhile": ({"shutdown": [False, AWAY, True]}, 2),
    "worker is unreadable, so the hook asks once": ({"shutdown": [REFUSED, True]}, WAIT_S),
    "drained meanwhile": ({"pods": later(evicted=True)}, WAIT_S),
    "deleted again": ({"pods": later(hurried=True)}, 1),
    "no time to spare": ({"first": [OWN._replace(spare_s=-15)]}, 0),
    "API is away": ({"sets": [ROLLING, AWAY]}, WAIT_S),
    "API throttles at first": ({"first": [AWAY, AWAY, OWN]}, WAIT_S),
    "namespace is deleted": ({"pods": [DELETED[1:]]}, FUTILE_S),
    "rollback beside a dead worker": ({"pods": [DELETED]}, WAIT_S),
    "pod is missing briefly": ({"pods": [DELETED[1:], DELETED] * WAIT_S}, WAIT_S),
    "no network": ({"sets": [AWAY], "nodes": [(None, LEADERLESS)]}, FUTILE_S),
    "no network, not even to its node": ({"sets": [AWAY], "nodes": [(None, None)]}, FUTILE_S),
    "no network but to the API": ({"nodes": [(None, LEADERLESS)]}, FUTILE_S),
    "network fails briefly": ({"nodes": ([(None, LEADERLESS)] * 10 + [(LEADER, FOLLOWER)]) * 10}, WAIT_S),
    "no DNS and no API, but open links": ({"sets": [AWAY], "nodes": [(None, FOLLOWER)]}, WAIT_S),
    "hook's token is outdated": ({"nodes": [(None, None)]}, WAIT_S),
    "pod's token expires": ({"sets": [ROLLING, EXPIRED]}, WAIT_S),
    "pod's token expires, and the missing node returns": (
        {"sets": [ROLLING, EXPIRED], "nodes": [(LEADER, FOLLOWER)] * 11 + [(FOLLOWER, LEADER, FOLLOWER)]},
        10 + 3 * FUTILE_S,
    ),
    "pod's token expires, and another node stops first": (
        {
            "sets": [ROLLING, EXPIRED],
            "nodes": [(LEADER, FOLLOWER), (FOLLOWER | {"stopping": True}, LEADER, FOLLOWER)],
        },
        WAIT_S,
    ),
    "pod's token expires, and the release is uninstalled": (
        {"sets": [ROLLING, EXPIRED], "nodes": [(LEADER, FOLLOWER), (None, LEADERLESS)]},
        3 * FUTILE_S,
    ),
}


@pytest.mark.parametrize("case", CASES)
def test_hook_waits_only_in_a_rollout_and_only_while_that_can_help(world, case):
    changes, waited_s = CASES[case]
    assert world.run(**changes) == waited_s


@pytest.mark.parametrize(("error", "waited_s"), [(AWAY, 2), (REFUSED, 0)])
def test_hook_that_cannot_read_its_pod_leaves_time_for_a_workers_shutdown(world, error, waited_s):
    with pytest.raises(AdminError):
        world.run(first=[error])
    assert world.now_s == waited_s


@pytest.mark.parametrize(
    ("grace_s", "deleted_with_s", "spare_s"), [(600, 600, 540), (25, 25, -35), (660, 900, 840)]
)
def test_deadline_follows_the_grace_period_that_the_pod_really_has(
    monkeypatch, grace_s, deleted_with_s, spare_s
):
    containers = [
        {"name": "proxy"},
        {"name": "ticketing", "livenessProbe": {"terminationGracePeriodSeconds": 60}},
    ]
    pod = {
        "metadata": {"uid": "3", "deletionGracePeriodSeconds": deleted_with_s},
        "spec": {"terminationGracePeriodSeconds": grace_s, "containers": containers},
    }
    monkeypatch.setattr(api, "get", lambda *_: pod)
    assert Workload("shop", "ticketing").pod(3).spare_s == spare_s


def jwt(expires_in_s):
    claims = json.dumps({"exp": int(time.time()) + expires_in_s}).encode()
    return f"e30.{base64.urlsafe_b64encode(claims).decode().rstrip('=')}.c2ln"


@pytest.mark.parametrize(
    ("status", "expires_in_s", "error"),
    [
        (401, -120, api.TokenExpiredError),
        (401, 3000, api.AccessRefusedError),
        (401, None, api.AccessRefusedError),
        (403, -120, api.AccessRefusedError),
    ],
)
def test_expired_token_is_told_from_a_deleted_account(monkeypatch, tmp_path, status, expires_in_s, error):
    (tmp_path / "token").write_text("opaque" if expires_in_s is None else jwt(expires_in_s))
    connection = Mock(getresponse=lambda: Mock(status=status, read=lambda: b'{"message": "Unauthorized"}'))
    monkeypatch.setattr(api, "ACCOUNT", tmp_path)
    monkeypatch.setattr(api, "ssl", Mock())
    monkeypatch.setattr(api.http.client, "HTTPSConnection", lambda *_, **__: connection)
    monkeypatch.setenv("KUBERNETES_SERVICE_HOST", "127.0.0.1")
    monkeypatch.setenv("KUBERNETES_SERVICE_PORT", "1")
    with pytest.raises(error):
        api.get("/api")


def block_until_the_deadline():
    """Bring the alarm forward. One that was short from the start could ring before the request."""
    assert 0 < signal.getitimer(signal.ITIMER_REAL)[0] <= 30
    signal.setitimer(signal.ITIMER_REAL, 0.2)
    threading.Event().wait(60)


async def busy_callback():
    asyncio.get_running_loop().call_soon(block_until_the_deadline)
    await asyncio.sleep(0.01)


@pytest.mark.parametrize("hang", [block_until_the_deadline, lambda: asyncio.run(busy_callback())])
def test_deadline_interrupts_a_request(world, hang):
    def node_set():
        hang()
        pytest.fail("the request outlasted the deadline")

    workload = SimpleNamespace(pod=lambda *_: OWN._replace(spare_s=30), node_set=node_set)
    pre_stop.wait_for_turn(workload, 3, lambda: ACCESS)


def test_hook_repeats_its_notice_until_its_own_node_has_it(world):
    world.run(accepts=[AWAY, AWAY, True])
    assert world.notices == [("127.0.0.1:3", WAIT_S - 2)]


async def test_node_exports_a_notice_until_it_has_passed(tmp_path):
    async def notify(in_s):
        status, _ = await request(server.admin, "POST", "/v1/stop-notice", {"in_s": in_s})
        page = (await request_raw(server.admin, "GET", "/metrics"))[-1]
        lines = (line for line in page.splitlines() if line.startswith(b"ticketing_stop_notice_seconds "))
        return status, [0 < float(line.split()[1]) <= 600 for line in lines]

    async with standalone(tmp_path) as server:
        assert await notify(-1) == (400, [])
        assert await notify(600) == (200, [True])
        assert await notify(0) == (200, [])
