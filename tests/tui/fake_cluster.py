"""A cluster whose locks and leader a test can change. `support.fake_admin` builds its responses and serves them."""

import queue
import threading
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Any
from urllib.parse import unquote

from tests.support import fake_admin
from tests.support.fake_admin import TOKEN, FakeAdmin, Request, error, member, node_status
from ticketing.operate.api_client.client import AdminAccess, Reply
from ticketing.operate.api_client.errors import AdminError
from ticketing.tui.model import ClusterView, NodeView

FIRST_TOKEN = 1_883_295_221_547_008


@dataclass
class Waiter:
    owner: str
    name: str = "waiter/host/9"
    remote: str = "10.0.0.9:40000"
    waited_ms: int = 1_500
    wait_left_ms: int = 20_000
    lease_s: int = 30
    note: str | None = None
    renews: bool = False


@dataclass
class Lock:
    key: str
    token: int
    name: str = "shop/web-1/417"
    remote: str = "10.0.0.7:51544"
    owner: str = "13835058055282163712"
    lease_s: int = 30
    lease_left_ms: int = 21_000
    held_ms: int = 9_000
    renewal: int = 0
    paused: bool = False
    waiters: list[Waiter] = field(default_factory=list)

    def to_json(self, wall_ms: int) -> dict[str, Any]:
        fields = {name: value for name, value in vars(self).items() if name not in ("held_ms", "waiters")}
        return fake_admin.lock(
            **fields,
            granted_at_ms=wall_ms - self.held_ms,
            waiting=len(self.waiters),
            longest_wait_ms=self.waiters[0].waited_ms if self.waiters else None,
        )


@dataclass
class FakeNode:
    """One node. It does not respond while `responsive` is cleared."""

    name: str
    number: int
    node_id: int
    address: str = "127.0.0.1:7225"
    up: bool = True
    responsive: threading.Event = field(default_factory=threading.Event)
    stalled: int = 0
    """Requests that arrived while it did not respond."""
    events: queue.Queue[Any] = field(default_factory=queue.Queue)
    """Lines for the event stream."""
    readers: int = 0

    def stream(self) -> Iterator[dict[str, Any] | None]:
        self.readers += 1
        try:
            while True:
                try:
                    yield self.events.get(timeout=0.1)
                except queue.Empty:
                    yield None
        finally:
            self.readers -= 1


class FakeCluster:
    """Nodes that share one lock table and at most one leader."""

    def __init__(self, size: int = 3) -> None:
        self.nodes = {f"node-{n}": FakeNode(f"node-{n}", n, n) for n in range(1, size + 1)}
        self.leader: str | None = "node-1"
        self.term = 4
        self.locks: dict[str, Lock] = {}
        self.counters: dict[str, int] = {"lock_granted": 0, "lock_handed_over": 0, "lock_timeout": 0}
        self.wall_ms = 1_796_051_000_000
        self.changes: list[dict[str, Any]] = []
        self.transfer_error = ""
        self.pools: list[dict[str, Any]] = []
        self.pauses: list[dict[str, Any]] = []
        self.changed: dict[str, Any] = {"changed": True}
        """The response to any change of a pool or a pause."""
        self.overrides: dict[str, Any] = {}
        """Fields that replace those of every status."""
        self._orders: dict[str, list[Lock]] = {}

    async def __aenter__(self) -> FakeCluster:
        self.admin = FakeAdmin(len(self.nodes))
        self.admin.fallback = self._answer
        for node in self.nodes.values():
            node.address = self.admin.address(node.name)
            node.responsive.set()
        return self

    async def __aexit__(self, *_: object) -> None:
        for node in self.nodes.values():
            node.responsive.set()
        self.admin.close()

    def _answer(self, request: Request) -> Any:
        node = self.nodes[request.place]
        node.stalled += not node.responsive.is_set()
        node.responsive.wait()
        match [unquote(part) for part in request.path.split("/")[2:]]:
            case ["status"]:
                return self.status(node)
            case ["events"] if request.query.get("follow") == "false":
                elected = {"kind": "leader", "leader": {"place": self.leader}, "term": str(self.term)}
                return {"events": [elected | {"number": 1, "time_ms": 1_796_051_045_000}]}
            case ["events"]:
                return node.stream()
            case _ if self.leader != node.name:
                leader = self.nodes.get(self.leader or "")
                named = leader and {"place": leader.name, "client": "", "admin": leader.address}
                return error(421, "not_leader", "", leader=named)
            case ["locks"]:
                return self._list(request.query)
            case ["locks", key]:
                return self._detail(key, int(request.query.get("limit", "100")))
            case ["locks", key, "revoke"]:
                held = key in self.locks and str(self.locks[key].token) == request.body["token"]
                return {"revoked": held and bool(self.locks.pop(key))}
            case ["controls"]:
                return self.changed if request.body else {"pools": self.pools, "pauses": self.pauses}
            case ["members"]:
                return {"members": [], "changes": self.changes, "highest_node_id": "3"}
            case ["members", _, "replace"]:
                return {"change": {}}
            case ["transfer"] if self.transfer_error:
                return error(409, "no_transfer", self.transfer_error)
            case ["transfer"]:
                return {"accepted": True}
        return error(404, "not_found", "Not Found")

    def _list(self, query: dict[str, str]) -> Any:
        limit = int(query.get("limit", "100"))
        if not 1 <= limit <= 1000:
            return error(400, "bad_request", "limit is 1..1000")
        order, prefix = query.get("order", "key"), query.get("prefix", "")
        text = query.get("search", "")
        found = [lock for lock in self.by(order) if lock.key.startswith(prefix) and text in lock.key]
        if order == "key":
            found = [lock for lock in found if lock.key > query.get("after", "")]
        page = found[:limit]
        following = page[-1].key if order == "key" and len(found) > limit else None
        return {"locks": [lock.to_json(self.wall_ms) for lock in page], "next": following}

    def _detail(self, key: str, limit: int) -> dict[str, Any]:
        lock = self.locks.get(key, Lock(key, 0))
        return {
            "lock": lock.to_json(self.wall_ms) if lock.token else None,
            "waiters": [vars(waiter) for waiter in lock.waiters[:limit]],
            "waiting": len(lock.waiters),
            "next": "x" if len(lock.waiters) > limit else None,
        }

    def access(self) -> AdminAccess:
        return AdminAccess(tuple((node.name, node.address) for node in self.nodes.values()), TOKEN)

    def hold(self, *locks: Lock) -> None:
        self.locks.update({lock.key: lock for lock in locks})

    def hold_many(self, count: int) -> None:
        """Add many locks, and sort them once rather than for each request."""
        self.hold(*(Lock(f"event/{n:06d}", FIRST_TOKEN + n) for n in range(count)))
        self._orders = {order: self.by(order) for order in ("queue", "age", "lease_left", "key")}

    def by(self, order: str) -> list[Lock]:
        if order in self._orders:
            return self._orders[order]
        locks = list(self.locks.values())
        if order == "queue":
            locks = [lock for lock in locks if lock.waiters]
            return sorted(locks, key=lambda lock: (-len(lock.waiters), lock.key))
        if order == "age":
            return sorted(locks, key=lambda lock: lock.token)
        if order == "lease_left":
            return sorted(locks, key=lambda lock: lock.lease_left_ms)
        return sorted(locks, key=lambda lock: lock.key.encode())

    async def kill(self, name: str) -> None:
        self.admin.stop(name)
        self.nodes[name].up = False
        if self.leader == name:
            self.leader = None

    def restart(self, name: str, node_id: int) -> None:
        self.admin.restart(name)
        node = self.nodes[name]
        node.node_id, node.address, node.up = node_id, self.admin.address(name), True

    def elect(self, name: str, *, terms: int = 1) -> None:
        self.leader = name
        self.term += terms

    def view(self, **changes: dict[str, Any] | None) -> ClusterView:
        """Return the dashboard's view without any I/O. `node_2=None` makes that node unreachable."""
        views = []
        for name, node in self.nodes.items():
            change = changes.get(name.replace("-", "_"), {})
            reply = Reply(name, node.address, self.status(node) | (change or {}))
            failed = Reply(name, node.address, None, AdminError("unreachable", "connection refused"))
            views.append(NodeView(failed if change is None else reply, reply.status, 1))
        return ClusterView(views)

    def status(self, node: FakeNode) -> dict[str, Any]:
        leads, nodes = self.leader == node.name, self.nodes.values()
        body = node_status(
            node.number,
            leads=node.number if leads else 0,
            size=len(nodes),
            node_id=str(node.node_id),
            incarnation=str(100 + node.node_id),
            counters=dict(self.counters) if leads else {},
            controls={"pools": len(self.pools), "pauses": len(self.pauses)},
            locks={"held": len(self.locks), "next_token": str(FIRST_TOKEN + 5_000)},
        )
        body["process"] |= {"loop_busy": 0.07, "certificate_ends_ms": self.wall_ms + 300 * 86_400_000}
        body["raft"] |= {
            "term": str(self.term),
            "redundancy": sum(each.up for each in nodes) - (len(nodes) // 2 + 1),
            "members": [
                member(each.number, each.node_id) | {"admin": each.address, "linked": each.up}
                for each in nodes
            ],
        }
        if leads:
            waited = [len(lock.waiters) for lock in list(self.locks.values()) if lock.waiters]
            body["locks"] |= {"waiting": sum(waited), "keys_waited_for": len(waited)}
        return body | self.overrides


def contended(key: str, token: int, waiters: int) -> Lock:
    """Return a lock with a queue."""
    line = [
        Waiter(str(2**63 + n), f"shop/web-{n % 9}/{400 + n}", f"10.0.0.{n % 250}:5{n:04d}", 60_000 - 40 * n)
        for n in range(waiters)
    ]
    return Lock(key, token, waiters=line)
