"""Three etcd members, in memory or with fsync, used through the gRPC Lock service.

The service's few small messages are encoded here and sent with grpc.aio. etcd locks are re-entrant per lease, so
each caller needs its own lease.
"""

from __future__ import annotations

import contextlib
import json
from collections.abc import Iterator
from functools import partial
from http.client import HTTPConnection
from typing import Any, ClassVar, NamedTuple

from benchmarks.support.peers import package_version
from benchmarks.systems.processes import ServerProcess, free_ports, wait_until
from benchmarks.systems.system import LockFactory
from benchmarks.systems.third_party import ThirdPartySystem, first_line

LEASE_S = 600
MEMBERS = 3
METHODS = ("/v3lockpb.Lock/Lock", "/v3lockpb.Lock/Unlock", "/etcdserverpb.Lease/LeaseGrant")
DIRECT = [("grpc.enable_http_proxy", 0)]


class Etcd(ThirdPartySystem):
    """Three members whose data folder is in memory: fsync costs nothing, and a lost host loses its data."""

    name = "etcd-memory"
    title = "etcd, 3 nodes, in memory"
    promises = "FIFO, a lease, revisions that can fence; Raft, here without a disk"
    fifo = True

    def __enter__(self) -> Etcd:
        ports = free_ports(2 * MEMBERS)
        self.ports, peers = ports[:MEMBERS], ports[MEMBERS:]
        self.addresses = [f"{host}:{port}" for host, port in zip(self.hosts, self.ports, strict=True)]
        peer_urls = [f"http://{host}:{port}" for host, port in zip(self.hosts, peers, strict=True)]
        everybody = ",".join(f"node{number}={url}" for number, url in enumerate(peer_urls))
        for number, there in enumerate(peer_urls):
            here = f"http://{self.addresses[number]}"
            self.run(
                *("etcd", "--name", f"node{number}", "--data-dir", str(self.folder / f"node{number}")),
                *("--listen-client-urls", here, "--advertise-client-urls", here),
                *("--listen-peer-urls", there, "--initial-advertise-peer-urls", there),
                *("--initial-cluster", everybody, "--initial-cluster-token", self.folder.name),
                *("--logger", "zap", "--log-level", "error"),
            )
        wait_until(lambda: self.leader() is not None, self.title, self.processes)
        return self

    def target(self) -> dict[str, Any]:
        return {"addresses": self.addresses}

    def leader(self) -> ServerProcess | None:
        """Return the leader's process."""
        address = _leader(self.addresses)
        return None if address is None else self.processes[self.addresses.index(address)]

    def version(self) -> str:
        server = first_line(["etcd", "--version"]).split(": ")[1]
        return f"etcd {server}, grpcio {package_version('grpcio')}"


class EtcdFsync(Etcd):
    """Three members on one disk, each write synced before it is answered."""

    name = "etcd-fsync"
    title = "etcd, 3 nodes, fsync"
    promises = "FIFO, a lease, revisions that can fence; Raft on disk: survives a loss of all power"
    on_disk = True


def _leader(addresses: list[str]) -> str | None:
    for address in addresses:
        with contextlib.suppress(OSError), contextlib.closing(HTTPConnection(address, timeout=1)) as member:
            member.request("POST", "/v3/maintenance/status", b"{}")
            status = json.load(member.getresponse())
            if status.get("leader") and status["leader"] == status["header"]["member_id"]:
                return address
    return None


class Grant(NamedTuple):
    """A lock and its lease."""

    key: bytes
    lease: int


class LockClient:
    """One channel to all members, and a pool of leases."""

    style: ClassVar[str] = "async"

    def __init__(self, target: dict[str, Any]) -> None:
        self._addresses = ",".join(target["addresses"])
        self._leases: list[int] = []

    async def open(self) -> None:
        import grpc.aio

        self._channel = grpc.aio.insecure_channel(f"ipv4:{self._addresses}", DIRECT)
        self._lock, self._unlock, self._grant = map(self._channel.unary_unary, METHODS)
        await self.release(await self.acquire("first"))

    async def acquire(self, key: str) -> Grant:
        lease = self._leases.pop() if self._leases else await self._new_lease()
        # LockRequest: name = 1, lease = 2. LockResponse: header = 1, key = 2.
        answer = await self._lock(text_field(1, key.encode()) + number_field(2, lease))
        return Grant(fields(answer)[2], lease)

    async def release(self, grant: Grant) -> None:
        # UnlockRequest: key = 1.
        await self._unlock(text_field(1, grant.key))
        self._leases.append(grant.lease)

    async def _new_lease(self) -> int:
        # LeaseGrantRequest: TTL = 1. LeaseGrantResponse: header = 1, ID = 2, TTL = 3.
        lease = fields(await self._grant(number_field(1, LEASE_S)))[2]
        assert isinstance(lease, int)
        return lease

    async def close(self) -> None:
        await self._channel.close()


class Blocking:
    """etcd's best case: each process talks directly to the leader and reuses one lease."""

    style: ClassVar[str] = "forked"

    def __init__(self, target: dict[str, Any]) -> None:
        import grpc

        self._open = partial(grpc.insecure_channel, f"ipv4:{_leader(target['addresses'])}", DIRECT)

    @contextlib.contextmanager
    def connect(self) -> Iterator[LockFactory]:
        with self._open() as channel:
            acquire, release, grant = map(channel.unary_unary, METHODS)
            lease = number_field(2, fields(grant(number_field(1, LEASE_S)))[2])

            @contextlib.contextmanager
            def lock(key: str) -> Iterator[None]:
                held = fields(acquire(text_field(1, key.encode()) + lease))[2]
                yield
                release(text_field(1, held))

            yield lock


# The subset of the protobuf encoding that these messages need: varint and length-delimited fields.


def varint(number: int) -> bytes:
    encoded = bytearray()
    while number > 0x7F:
        encoded.append(number & 0x7F | 0x80)
        number >>= 7
    encoded.append(number)
    return bytes(encoded)


def number_field(field: int, number: int) -> bytes:
    return varint(field << 3) + varint(number)


def text_field(field: int, text: bytes) -> bytes:
    return varint(field << 3 | 2) + varint(len(text)) + text


def fields(message: bytes) -> dict[int, Any]:
    """The fields of a message: numbers, and bytes that may be text or a message."""
    found: dict[int, Any] = {}
    position = 0

    def number() -> int:
        nonlocal position
        value = shift = 0
        while True:
            byte = message[position]
            position += 1
            value |= (byte & 0x7F) << shift
            shift += 7
            if byte < 0x80:
                return value

    while position < len(message):
        field, kind = divmod(number(), 8)
        if kind == 0:
            found[field] = number()
        elif kind == 2:
            size = number()
            found[field] = message[position : position + size]
            position += size
        else:
            raise ValueError(f"a field of wire type {kind}")
    return found
