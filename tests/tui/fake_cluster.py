"""A scripted cluster that serves the admin API on loopback."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass, field
from typing import Any

import msgspec
from aiohttp import web

from ticketing.admin.client import AdminAccess, Reply
from ticketing.admin.errors import AdminError
from ticketing.tui.model import ClusterView, NodeView

TOKEN = "admin-token"
FIRST_TOKEN = 1_883_295_221_547_008


@dataclass
class Waiter:
    owner: str
    name: str = "waiter/host/9"
    remote: str = "10.0.0.9:40000"
    waited_ms: int = 1_500
    wait_left_ms: int = 20_000
    lease_s: int = 30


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
    waiters: list[Waiter] = field(default_factory=list)

    def to_json(self, wall_ms: int) -> dict[str, Any]:
        first = self.waiters[0].waited_ms if self.waiters else None
        return {
            "key": self.key,
            "token": str(self.token),
            "owner": self.owner,
            "name": self.name,
            "remote": self.remote,
            "lease_s": self.lease_s,
            "lease_left_ms": self.lease_left_ms,
            "renewal": self.renewal,
            "granted_at_ms": wall_ms - self.held_ms,
            "waiting": len(self.waiters),
            "longest_wait_ms": first,
        }


class FakeNode:
    """One node. It does not respond while `responsive` is cleared."""

    def __init__(self, cluster: FakeCluster, name: str, node_id: int) -> None:
        self.cluster = cluster
        self.name = name
        self.node_id = node_id
        self.address = "127.0.0.1:7225"
        self.up = True
        self.responsive = asyncio.Event()
        self.responsive.set()
        self.runner: web.AppRunner | None = None
        self.requests: list[str] = []
        self.events: asyncio.Queue[Any] = asyncio.Queue()
        """Lines for the event stream."""
        self.readers = 0
        self.busy = 0
        self.busy_max = 0

    async def start(self) -> None:
        app = web.Application(middlewares=[self._guard])
        app.router.add_get("/v1/status", self._status)
        app.router.add_get("/v1/locks", self._locks)
        app.router.add_get("/v1/locks/{key}", self._lock)
        app.router.add_post("/v1/locks/{key}/revoke", self._revoke)
        app.router.add_get("/v1/members", self._members)
        app.router.add_get("/v1/events", self._events)
        app.router.add_post("/v1/members/{place}/replace", self._replace)
        app.router.add_post("/v1/transfer", self._transfer)
        self.runner = web.AppRunner(app, access_log=None, shutdown_timeout=0.01)
        await self.runner.setup()
        site = web.TCPSite(self.runner, "127.0.0.1", 0)
        await site.start()
        self.up = True
        self.address = f"127.0.0.1:{self.runner.addresses[0][1]}"

    async def stop(self) -> None:
        if self.runner is not None:
            await self.runner.cleanup()
            self.runner, self.up = None, False

    @web.middleware
    async def _guard(self, request: web.Request, handler: Any) -> web.StreamResponse:
        self.requests.append(request.path_qs)
        self.cluster.operators.add(request.headers.get("Ticketing-Operator"))
        self.busy += 1
        self.busy_max = max(self.busy_max, self.busy)
        try:
            await self.responsive.wait()
            if request.headers.get("Authorization") != f"Bearer {self.cluster.token}":
                return _error(401, "unauthorized", "the admin token is missing or wrong")
            if request.path != "/v1/status" and self.cluster.leader != self.name:
                return self._not_leader()
            try:
                response: web.StreamResponse = await handler(request)
            except web.HTTPNotFound:
                return _error(404, "not_found", "Not Found")
            return response
        finally:
            self.busy -= 1

    def _not_leader(self) -> web.Response:
        leader = self.cluster.nodes.get(self.cluster.leader or "")
        named = {"place": leader.name, "client": "", "admin": leader.address} if leader is not None else None
        return _json({"error": {"code": "not_leader", "message": "", "hint": "", "leader": named}}, 421)

    async def _status(self, _request: web.Request) -> web.Response:
        return _json(self.cluster.status(self))

    async def _locks(self, request: web.Request) -> web.Response:
        query, cluster = request.query, self.cluster
        limit = int(query.get("limit", "100"))
        if not 1 <= limit <= 1000:
            return _error(400, "bad_request", "limit is 1..1000")
        order, prefix = query.get("order", "key"), query.get("prefix", "")
        if "contains" in query and not cluster.can_search:
            return _error(400, "bad_request", "unknown parameter")
        text = query.get("contains", "")
        found = [lock for lock in cluster.by(order) if lock.key.startswith(prefix) and text in lock.key]
        if order == "key":
            found = [lock for lock in found if lock.key > query.get("after", "")]
        page = found[:limit]
        following = page[-1].key if order == "key" and len(found) > limit else None
        return _json({"locks": [lock.to_json(cluster.wall_ms) for lock in page], "next": following})

    async def _lock(self, request: web.Request) -> web.Response:
        lock = self.cluster.locks.get(request.match_info["key"])
        if lock is None:
            return _json({"lock": None, "waiters": [], "waiting": 0, "next": None})
        limit = int(request.query.get("limit", "100"))
        waiters = [vars(waiter) for waiter in lock.waiters[:limit]]
        following = "x" if len(lock.waiters) > limit else None
        shown = lock.to_json(self.cluster.wall_ms) if lock.token else None
        return _json({"lock": shown, "waiters": waiters, "waiting": len(lock.waiters), "next": following})

    async def _revoke(self, request: web.Request) -> web.Response:
        body = msgspec.json.decode(await request.read())
        key = request.match_info["key"]
        self.cluster.commands.append(("revoke", key, body))
        lock = self.cluster.locks.get(key)
        if lock is None or str(lock.token) != body["token"]:
            return _json({"revoked": False})
        del self.cluster.locks[key]
        return _json({"revoked": True})

    async def _events(self, request: web.Request) -> web.StreamResponse:
        response = web.StreamResponse()
        response.enable_chunked_encoding()
        await response.prepare(request)
        self.readers += 1
        try:
            while True:
                await response.write(msgspec.json.encode(await self.events.get()) + b"\n\n")
        finally:
            self.readers -= 1

    async def _members(self, _request: web.Request) -> web.Response:
        return _json({"members": [], "changes": self.cluster.changes, "highest_node_id": "3"})

    async def _replace(self, request: web.Request) -> web.Response:
        body = msgspec.json.decode(await request.read())
        self.cluster.commands.append(("replace", request.match_info["place"], body))
        return _json({"change": {}})

    async def _transfer(self, request: web.Request) -> web.Response:
        body = msgspec.json.decode(await request.read())
        self.cluster.commands.append(("transfer", "", body))
        if self.cluster.transfer_error:
            return _error(409, "no_transfer", self.cluster.transfer_error)
        return _json({"accepted": True})


class FakeCluster:
    """Nodes that share one lock table and at most one leader."""

    def __init__(self, size: int = 3) -> None:
        self.nodes = {f"node-{n}": FakeNode(self, f"node-{n}", n) for n in range(1, size + 1)}
        self.leader: str | None = "node-1"
        self.token = TOKEN
        self.term = 4
        self.locks: dict[str, Lock] = {}
        self.counters: dict[str, int] = {"lock_granted": 0, "lock_handed_over": 0, "lock_timeout": 0}
        self.gate = "open"
        self.wall_ms = 1_796_051_000_000
        self.commands: list[tuple[str, str, dict[str, Any]]] = []
        self.changes: list[dict[str, Any]] = []
        self.transfer_error = ""
        self.can_search = True
        self.operators: set[str | None] = set()
        self.overrides: dict[str, Any] = {}
        """Fields that replace those of every status."""
        self._orders: dict[str, list[Lock]] = {}

    async def __aenter__(self) -> FakeCluster:
        for node in self.nodes.values():
            await node.start()
        return self

    async def __aexit__(self, *_: object) -> None:
        for node in self.nodes.values():
            node.responsive.set()
            await node.stop()

    def access(self) -> AdminAccess:
        return AdminAccess(tuple((node.name, node.address) for node in self.nodes.values()), TOKEN)

    def hold(self, *locks: Lock) -> None:
        for lock in locks:
            self.locks[lock.key] = lock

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
        await self.nodes[name].stop()
        if self.leader == name:
            self.leader = None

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
        leads = self.leader == node.name
        alive = sum(other.up for other in self.nodes.values())
        body: dict[str, Any] = {
            "format": 1,
            "version": "0.1.0",
            "place": node.name,
            "standalone": False,
            "node_id": str(node.node_id),
            "incarnation": str(1_000 + node.node_id),
            "domain": f"{FIRST_TOKEN}.0123456789abcdef",
            "wall_ms": self.wall_ms,
            "role": "leader" if leads else "follower",
            "serving": leads,
            "leader": None,
            "stopping": False,
            "serves_in_s": 0,
            "membership": {"state": "", "waiting_for": []},
            "sessions": {"open": 12, "unauthenticated": 0},
            "counters": dict(self.counters) if leads else {},
            "clock": {
                "gate": self.gate,
                "delta_ms": 500,
                "peers": [
                    {"place": other.name, "verdict": "inside", "difference_ms": 0.4, "error_ms": 0.2}
                    for other in self.nodes.values()
                    if other is not node
                ],
            },
            "raft": {
                "term": str(self.term),
                "commit_index": "104233",
                "applied_index": "104233",
                "last_index": "104233",
                "joint": False,
                "transferring": False,
                "redundancy": alive - (len(self.nodes) // 2 + 1),
                "members": [
                    {
                        "place": other.name,
                        "node_id": str(other.node_id),
                        "role": "voter",
                        "admin": other.address,
                        "linked": other.up,
                        "lag": 0 if leads else None,
                    }
                    for other in self.nodes.values()
                ],
            },
            "locks": {"held": len(self.locks), "next_token": str(FIRST_TOKEN + 5_000)},
            "process": {
                "client_connections": 12,
                "loop_busy": 0.07,
                "certificate_ends_ms": self.wall_ms + 300 * 86_400_000,
            },
        }
        if leads:
            waited = [len(lock.waiters) for lock in self.locks.values() if lock.waiters]
            body["locks"] |= {"waiting": sum(waited), "keys_waited_for": len(waited)}
        return body | self.overrides


def _json(value: dict[str, Any], status: int = 200) -> web.Response:
    return web.Response(body=msgspec.json.encode(value), status=status, content_type="application/json")


def _error(status: int, code: str, message: str) -> web.Response:
    return _json({"error": {"code": code, "message": message, "hint": ""}}, status)


def contended(key: str, token: int, waiters: int) -> Lock:
    """Return a lock with a queue."""
    queue = [
        Waiter(str(2**63 + n), f"shop/web-{n % 9}/{400 + n}", f"10.0.0.{n % 250}:5{n:04d}", 60_000 - 40 * n)
        for n in range(waiters)
    ]
    return Lock(key, token, waiters=queue)
