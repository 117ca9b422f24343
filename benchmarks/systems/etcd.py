"""Three etcd members with their default settings and their data on a disk, used through the gRPC Lock service.

Clients call the leader and reuse their leases. Its locks are re-entrant per lease, so each
concurrent caller needs its own. The few small messages are encoded here:

    LockRequest: name = 1, lease = 2    LockResponse: key = 2    UnlockRequest: key = 1
    LeaseGrantRequest: TTL = 1          LeaseGrantResponse: ID = 2    LeaseKeepAliveRequest: ID = 1
"""

import asyncio
import contextlib
import json
import ssl
from collections.abc import AsyncIterator, Iterator
from functools import partial
from http.client import HTTPConnection, HTTPSConnection
from pathlib import Path
from typing import Any

from benchmarks.support.peers import TOOLS, client_library
from benchmarks.systems.processes import free_ports, wait_until
from benchmarks.systems.system import LockFactory, System, first_line

TTL_S = 3600  # Nothing renews these leases, so they must outlast a whole part of the report.
METHODS = ("/v3lockpb.Lock/Lock", "/v3lockpb.Lock/Unlock", "/etcdserverpb.Lease/LeaseGrant")
DIRECT = [("grpc.enable_http_proxy", 0), ("grpc.use_local_subchannel_pool", 1)]


class Etcd(System):
    """The members share one disk, and authenticate each other with certificates."""

    name = "etcd"
    title = "etcd, 3 nodes on disk"
    storage = TOOLS
    tls = True

    def start(self) -> None:
        self._grpc = client_library("grpc")
        certificate, key = self.issue_certificate()
        secure = (
            *("--cert-file", certificate, "--key-file", key),
            *("--peer-cert-file", certificate, "--peer-key-file", key),
            *("--peer-trusted-ca-file", self.ca, "--peer-client-cert-auth"),
        )
        scheme, ports = "https" if self.tls else "http", free_ports(6)
        self.addresses = [f"{host}:{port}" for host, port in zip(self.hosts, ports[:3], strict=True)]
        peer_urls = [f"{scheme}://{host}:{port}" for host, port in zip(self.hosts, ports[3:], strict=True)]
        members = ",".join(f"node{number}={url}" for number, url in enumerate(peer_urls))
        for number, peer_url in enumerate(peer_urls):
            client_url = f"{scheme}://{self.addresses[number]}"
            self.run(
                *("etcd", "--name", f"node{number}", "--data-dir", str(self.folder / f"node{number}")),
                *("--listen-client-urls", client_url, "--advertise-client-urls", client_url),
                *("--listen-peer-urls", peer_url, "--initial-advertise-peer-urls", peer_url),
                *("--initial-cluster", members, "--initial-cluster-token", self.folder.name),
                *("--logger", "zap", "--log-level", "error", *(secure if self.tls else ()), *self.options),
            )
        wait_until(lambda: self.leader() is not None, self.title, self.processes)

    def leader(self) -> int | None:
        tls = ssl.create_default_context(cafile=self.ca)
        connect = partial(HTTPSConnection, context=tls) if self.tls else HTTPConnection
        for index, address in enumerate(self.addresses):
            with contextlib.suppress(OSError), contextlib.closing(connect(address, timeout=5)) as member:
                member.request("POST", "/v3/maintenance/status", b"{}")
                status = json.load(member.getresponse())
                if status.get("leader") and status["leader"] == status["header"]["member_id"]:
                    return index
        return None

    def _channel(self, library: Any) -> Any:
        credentials = self._grpc.ssl_channel_credentials(Path(self.ca).read_bytes())
        return library.secure_channel(self.addresses[self.leader() or 0], credentials, DIRECT)

    @contextlib.contextmanager
    def blocking(self, client: str) -> Iterator[LockFactory]:
        with self._channel(self._grpc) as channel:
            acquire, release, grant = map(channel.unary_unary, METHODS)
            leases: list[int] = []

            @contextlib.contextmanager
            def lock(key: str) -> Iterator[None]:
                lease = leases.pop() if leases else fields(grant(number_field(1, TTL_S)))[2]
                held = fields(acquire(text_field(1, key.encode()) + number_field(2, lease)))[2]
                yield
                release(text_field(1, held))
                leases.append(lease)

            yield lock

    @contextlib.asynccontextmanager
    async def asynchronous(self, client: str) -> AsyncIterator[LockFactory]:
        async with self._channel(self._grpc.aio) as channel, contextlib.AsyncExitStack() as renewals:
            acquire, release, grant = map(channel.unary_unary, METHODS)
            leases: list[int] = []

            async def keep_alive(lease: int) -> None:
                while True:
                    await asyncio.sleep(self.short_lease_s / 3)
                    await channel.unary_unary("/etcdserverpb.Lease/LeaseKeepAlive")(number_field(1, lease))

            @contextlib.asynccontextmanager
            async def lock(key: str) -> AsyncIterator[None]:
                if not leases:
                    leases.append(fields(await grant(number_field(1, self.short_lease_s or TTL_S)))[2])
                    if self.short_lease_s:
                        renewals.callback(asyncio.create_task(keep_alive(leases[-1])).cancel)
                lease = leases.pop()
                held = fields(await acquire(text_field(1, key.encode()) + number_field(2, lease)))[2]
                yield
                await release(text_field(1, held))
                leases.append(lease)

            yield lock

    def version(self) -> str:
        return f"etcd {first_line('etcd', '--version').split(': ')[1]}, grpcio {self._grpc.__version__}"


class EtcdInMemory(Etcd):
    """Without TLS and without a disk, as the other replicated systems run."""

    storage = System.storage
    tls = False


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
