"""Peer links over real sockets: dialled and accepted, with and without mutual TLS."""

import asyncio
import contextlib
import socket
import threading
import weakref
from collections.abc import AsyncIterator, Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.server.scripted import ScriptedServer, scripted_server
from tests.support.certificates import Authority, make_authority
from tests.support.waiting import until
from ticketing.server.node.shell import Link
from ticketing.server.shell.settings import ShellLimits, TlsFiles

Run = Callable[[Any], Any]


@pytest.fixture(params=["plain", "tls"])
def tls(request: pytest.FixtureRequest, authority: Authority) -> TlsFiles | None:
    return None if request.param == "plain" else authority.issue("peer-port", "127.0.0.1")


@contextlib.asynccontextmanager
async def two_servers(
    folder: Path, first: TlsFiles | None, second: TlsFiles | None
) -> AsyncIterator[tuple[ScriptedServer, ScriptedServer]]:
    async with scripted_server(folder / "a", tls=first) as a, scripted_server(folder / "b", tls=second) as b:
        yield a, b


def peer_address(server: ScriptedServer) -> str:
    return server.service.spec.peer


def test_a_link_carries_frames_both_ways_in_order(on_loop: Run, tmp_path: Path, tls: TlsFiles | None) -> None:
    async def scenario() -> None:
        async with two_servers(tmp_path, tls, tls) as (a, b):
            link = a.shell.dial(peer_address(b), "peer")
            assert "up" not in a.node.log, "never from within the call"
            assert await a.node.next("up") is link
            inbound = await b.node.next("up")
            assert inbound.inbound
            assert inbound.purpose == ""
            frames = b"".join(bytes((number,)) * 1000 for number in range(200))
            for start in range(0, len(frames), 1000):
                a.shell.send(link, frames[start : start + 1000])
            while len(b.node.link_data_of[inbound]) < len(frames):
                await b.node.next("link data")
            assert b.node.link_data_of[inbound] == frames
            b.shell.send(inbound, b"answer")
            await a.node.next("link data")
            assert a.node.link_data_of[link] == b"answer"
            assert a.shell.buffered(link) == 0

    on_loop(scenario())


def test_hang_up_flushes_and_notifies_only_the_peer(
    on_loop: Run, tmp_path: Path, tls: TlsFiles | None
) -> None:
    async def scenario() -> None:
        async with two_servers(tmp_path, tls, tls) as (a, b):
            link = a.shell.dial(peer_address(b), "peer")
            await a.node.next("up")
            inbound = await b.node.next("up")
            a.shell.send(link, b"farewell")
            a.shell.hang_up(link)
            a.shell.send(link, b"too late")
            a.shell.hang_up(link)
            assert await b.node.next("down") == (inbound, False)
            assert b.node.link_data_of[inbound] == b"farewell"
            assert "down" not in a.node.log

    on_loop(scenario())


def test_a_late_acknowledgement_costs_a_stopping_node_none_of_its_last_frames(on_loop, tmp_path, tls):
    """The kernel resets a closed socket that receives data, and then drops what it has not sent yet."""

    async def scenario():
        async with two_servers(tmp_path, tls, tls) as (a, b):
            link = a.shell.dial(peer_address(b), "peer")
            await a.node.next("up")
            inbound = await b.node.next("up")
            inbound.connection.transport.pause_reading()
            a.shell.send(link, frames := bytes(400_000))
            a.node.begin_stop()
            closing = asyncio.create_task(a.service.close())
            await asyncio.sleep(0.05)
            b.shell.send(inbound, b"acknowledgement")
            inbound.connection.transport.resume_reading()
            await b.node.next("down")
            await closing
            assert len(b.node.link_data_of[inbound]) == len(frames)

    on_loop(scenario())


def test_closed_port_is_reported_as_refused(on_loop: Run, tmp_path: Path) -> None:
    async def scenario() -> None:
        with socket.socket() as free:
            free.bind(("127.0.0.1", 0))
            nobody = f"127.0.0.1:{free.getsockname()[1]}"
            async with scripted_server(tmp_path) as server:
                link = server.shell.dial(nobody, "peer")
                assert await server.node.next("down") == (link, True)

    on_loop(scenario())


def test_unresolvable_name_is_down_but_not_refused(on_loop: Run, tmp_path: Path) -> None:
    async def scenario() -> None:
        async with scripted_server(tmp_path) as server:
            link = server.shell.dial("no-such-host.invalid:1", "peer")
            assert await server.node.next("down") == (link, False)
            assert "does not resolve" in server.logged()

    on_loop(scenario())


class SlowResolver:
    """Blocks lookups of `localhost` until `may_answer` is set."""

    def __init__(self) -> None:
        self.asked = 0
        self.may_answer = threading.Event()
        self.was_waited_for = False
        self._look_up = socket.getaddrinfo

    def __call__(self, host: str, port: int, **options: Any) -> Any:
        if host == "localhost" and not options.get("flags", 0) & socket.AI_NUMERICHOST:
            self.asked += 1
            self.was_waited_for = not self.may_answer.wait(20)
        return self._look_up(host, port, **options)


@pytest.fixture
def resolver(monkeypatch: pytest.MonkeyPatch) -> Iterator[SlowResolver]:
    resolver = SlowResolver()
    monkeypatch.setattr(socket, "getaddrinfo", resolver)
    monkeypatch.setattr("ticketing.server.shell.peers.LOOK_UP_S", 0.1)
    yield resolver
    resolver.may_answer.set()


def test_slow_lookup_serves_the_next_dial(
    on_loop: Run, tmp_path: Path, resolver: SlowResolver, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario() -> None:
        async with two_servers(tmp_path, None, None) as (a, b):
            address = f"localhost:{peer_address(b).rpartition(':')[2]}"
            early = a.shell.dial(address, "peer")
            assert await a.node.next("down") == (early, False)
            assert "not answered yet" in a.logged()
            monkeypatch.setattr("ticketing.server.shell.peers.LOOK_UP_S", 60)
            resolver.may_answer.set()
            link = a.shell.dial(address, "peer")
            assert await a.node.next("up") is link
            assert resolver.asked == 1

    on_loop(scenario())


def test_shutdown_does_not_wait_for_a_lookup(on_loop: Run, tmp_path: Path, resolver: SlowResolver) -> None:
    async def scenario() -> None:
        async with scripted_server(tmp_path) as server:
            link = server.shell.dial("localhost:1", "peer")
            assert await server.node.next("down") == (link, False)
            await until(lambda: resolver.asked, "the lookup has begun")

    on_loop(scenario())  # This also closes the loop.
    assert resolver.asked == 1
    assert not resolver.was_waited_for


def test_cancelled_dial_is_not_reported(on_loop: Run, tmp_path: Path) -> None:
    async def scenario() -> None:
        async with two_servers(tmp_path, None, None) as (a, b):
            gone = a.shell.dial(peer_address(b), "peer")
            a.shell.hang_up(gone)
            link = a.shell.dial(peer_address(b), "snapshot")
            assert await a.node.next("up") is link
            assert "down" not in a.node.log

    on_loop(scenario())


def test_a_certificate_of_another_ca_is_refused_by_the_acceptor(
    on_loop: Run, tmp_path: Path, authority: Authority
) -> None:
    async def scenario() -> None:
        foreign = make_authority(tmp_path / "other-ca").issue("peer-port", "127.0.0.1")
        trusting = TlsFiles(ca=authority.ca, certificate=foreign.certificate, key=foreign.key)
        async with two_servers(tmp_path, trusting, authority.issue("peer-port", "127.0.0.1")) as (a, b):
            link = a.shell.dial(peer_address(b), "peer")
            # In TLS 1.3 the dialler finishes before the acceptor verifies its certificate.
            assert await a.node.next("down") == (link, False)
            assert "up" not in b.node.log
            assert "TLS with a peer failed" in b.logged()

    on_loop(scenario())


def test_a_certificate_for_another_host_is_refused_by_the_dialler(
    on_loop: Run, tmp_path: Path, authority: Authority
) -> None:
    async def scenario() -> None:
        ours = authority.issue("peer-port", "127.0.0.1")
        theirs = authority.issue("peer-elsewhere", "elsewhere.example", "127.0.0.2")
        async with two_servers(tmp_path, ours, theirs) as (a, b):
            link = a.shell.dial(peer_address(b), "peer")
            assert await a.node.next("down") == (link, False)
            assert "up" not in a.node.log
            assert "mismatch" in a.logged()

    on_loop(scenario())


def test_inbound_link_matches_addresses_against_its_certificate(
    on_loop: Run, tmp_path: Path, authority: Authority
) -> None:
    async def scenario() -> None:
        ours = authority.issue("peer-elsewhere", "elsewhere.example", "10.0.0.7")
        theirs = authority.issue("peer-port", "127.0.0.1")
        async with two_servers(tmp_path, ours, theirs) as (a, b):
            a.shell.dial(peer_address(b), "peer")
            inbound = await b.node.next("up")
            assert inbound.certifies("elsewhere.example:6225")
            assert inbound.certifies("10.0.0.7:1")
            assert not inbound.certifies("127.0.0.1:6225")
        async with two_servers(tmp_path / "plain", None, None) as (a, b):
            a.shell.dial(peer_address(b), "peer")
            assert (await b.node.next("up")).certifies("127.0.0.1:6225")

    on_loop(scenario())


def test_plain_bytes_on_a_tls_peer_port_are_closed(
    on_loop: Run, tmp_path: Path, authority: Authority
) -> None:
    async def scenario() -> None:
        async with scripted_server(tmp_path, tls=authority.issue("peer-port", "127.0.0.1")) as server:
            host, port = peer_address(server).split(":")
            reader, writer = await asyncio.open_connection(host, int(port))
            writer.write(b"GET / HTTP/1.1\r\n\r\n")
            await reader.read()
            writer.close()
            assert "up" not in server.node.log
            assert "TLS with a peer failed" in server.logged()

    on_loop(scenario())


def test_only_unauthenticated_links_time_out(
    on_loop: Run, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario() -> None:
        async with two_servers(tmp_path, None, None) as (a, b):
            known = a.shell.dial(peer_address(b), "peer")
            inbound = await b.node.next("up")
            inbound.purpose = "peer"  # The node does this on authentication.
            # A short timer could fire before the authentication, so end this link's time by hand.
            inbound.timer.cancel()
            b.shell.peers._handshake_timed_out(inbound)
            monkeypatch.setattr("ticketing.server.shell.peers.HANDSHAKE_S", 0.1)
            unknown = a.shell.dial(peer_address(b), "peer")
            assert await a.node.next("down") == (unknown, False)
            a.shell.send(known, b"x")
            await b.node.next("link data")

    on_loop(scenario())


class Handshake:
    """Link state that refers back to its link."""

    def __init__(self, link: Link) -> None:
        self.link = link


def test_unfinished_handshake_leaves_no_reference_cycle(
    on_loop: Run, tmp_path: Path, tls: TlsFiles | None
) -> None:
    async def scenario() -> None:
        async with two_servers(tmp_path, tls, tls) as (a, b):
            link = a.shell.dial(peer_address(b), "peer")
            inbound = await b.node.next("up")
            inbound.logic = Handshake(inbound)
            kept = weakref.ref(inbound.logic)
            a.shell.hang_up(link)
            await b.node.next("down")
            assert kept() is None

    on_loop(scenario())


def test_unauthenticated_peer_connections_are_bounded(
    on_loop: Run, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("ticketing.server.shell.peers.UNAUTHENTICATED_MAX", 1)

    async def scenario() -> None:
        async with two_servers(tmp_path, None, None) as (a, b):
            first = a.shell.dial(peer_address(b), "peer")
            inbound = await b.node.next("up")
            second = a.shell.dial(peer_address(b), "peer")
            assert await a.node.next("down") == (second, False)
            inbound.purpose = "peer"
            third = a.shell.dial(peer_address(b), "peer")
            await b.node.next("up")
            a.shell.send(first, b"x")
            await b.node.next("link data")
            a.shell.send(third, b"y")
            await b.node.next("link data")

    on_loop(scenario())


def test_full_link_reports_its_buffer_and_becomes_writable(
    on_loop: Run, tmp_path: Path, tls: TlsFiles | None
) -> None:
    async def scenario() -> None:
        async with two_servers(tmp_path, tls, tls) as (a, b):
            link = a.shell.dial(peer_address(b), "peer")
            await a.node.next("up")
            inbound = await b.node.next("up")
            inbound.connection.transport.pause_reading()
            sent = 0
            while a.shell.buffered(link) < 1 << 20:
                a.shell.send(link, bytes(1 << 16))
                sent += 1 << 16
                await asyncio.sleep(0)
            assert "writable" not in a.node.log
            inbound.connection.transport.resume_reading()
            assert await a.node.next("writable") is link
            assert a.shell.buffered(link) <= 64 * 1024
            while len(b.node.link_data_of[inbound]) < sent:
                await b.node.next("link data")

    on_loop(scenario())


def test_peer_shutdown_is_reported(on_loop: Run, tmp_path: Path, tls: TlsFiles | None) -> None:
    async def scenario() -> None:
        async with scripted_server(tmp_path / "a", tls=tls) as a:
            async with scripted_server(tmp_path / "b", tls=tls, limits=ShellLimits(drain_s=0.1)) as b:
                link = a.shell.dial(peer_address(b), "peer")
                await a.node.next("up")
                await b.node.next("up")
            assert await a.node.next("down") == (link, False)

    on_loop(scenario())
