"""Client connections over real sockets: admission, flow control and closing."""

import asyncio
import contextlib
import select
import socket
import ssl
import struct
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from tests.server.scripted import BANNER, ScriptedServer, dial_client, scripted_server
from tests.support.calls import recorded_calls
from tests.support.certificates import Authority
from ticketing.server.shell.settings import ShellLimits, TlsFiles

Run = Callable[[Any], Any]
Tls = tuple[TlsFiles | None, ssl.SSLContext | None]


@pytest.fixture(params=["plain", "tls"])
def tls(request: pytest.FixtureRequest, authority: Authority) -> Tls:
    if request.param == "plain":
        return None, None
    return authority.issue("client-port", "127.0.0.1", "localhost"), authority.client_context()


async def admitted(
    server: ScriptedServer, context: Any
) -> tuple[asyncio.StreamReader, asyncio.StreamWriter, Any]:
    reader, writer = await dial_client(server, tls=context)
    assert await reader.readline() == BANNER
    session = await server.node.next("opened")
    writer.write(b"in\n")
    await server.node.next("data")
    return reader, writer, session


async def read_until_closed(reader: asyncio.StreamReader) -> bytes:
    """Return the data before EOF, or nothing after a reset."""
    with contextlib.suppress(ConnectionError, ssl.SSLError):
        return await reader.read()
    return b""


async def expect_closed(reader: asyncio.StreamReader) -> None:
    assert await read_until_closed(reader) == b""


def test_session_gets_its_banner_and_responses_in_order(on_loop: Run, tmp_path: Path, tls: Tls) -> None:
    async def scenario() -> None:
        async with scripted_server(tmp_path, tls=tls[0]) as server:
            reader, writer, session = await admitted(server, tls[1])
            assert session.source == "127.0.0.1"
            for number in range(50):
                writer.write(b"%d\n" % number)
            assert await reader.readexactly(140) == b"".join(b"%d\n" % number for number in range(50))
            writer.close()
            assert await server.node.next("ended") == (session, False)

    on_loop(scenario())


def test_large_messages_arrive_intact(on_loop: Run, tmp_path: Path, tls: Tls) -> None:
    async def scenario() -> None:
        async with scripted_server(tmp_path, tls=tls[0]) as server:
            reader, writer, _session = await admitted(server, tls[1])
            blob = bytes(range(256)) * 400
            writer.write(blob)
            assert await reader.readexactly(len(blob)) == blob
            writer.close()

    on_loop(scenario())


def test_requests_may_follow_authentication_immediately(on_loop: Run, tmp_path: Path, tls: Tls) -> None:
    async def scenario() -> None:
        async with scripted_server(tmp_path, tls=tls[0]) as server:
            reader, writer = await dial_client(server, tls=tls[1])
            assert await reader.readline() == BANNER
            requests = b"".join(b"request %d\n" % number for number in range(1_200))
            writer.write(b"in\n" + requests)
            assert await reader.readexactly(len(requests)) == requests
            writer.close()

    on_loop(scenario())


def test_final_bytes_arrive_while_the_client_keeps_sending(on_loop: Run, tmp_path: Path, tls: Tls) -> None:
    async def scenario() -> None:
        async with scripted_server(tmp_path, tls=tls[0]) as server:
            reader, writer, session = await admitted(server, tls[1])
            writer.write(b"bye\n")
            await server.node.next("data")
            writer.write(b"unread" * 1000)
            assert await reader.read() == b"Mfarewell\n"
            writer.close()
            assert await server.node.next("ended") == (session, False)
            assert server.node.log.count("data") == 2, "input after finish is discarded"

    on_loop(scenario())


def test_drain_timeout_closes_a_lingering_client(on_loop: Run, tmp_path: Path, tls: Tls) -> None:
    async def scenario() -> None:
        async with scripted_server(tmp_path, tls=tls[0], limits=ShellLimits(drain_s=0.05)) as server:
            reader, writer, session = await admitted(server, tls[1])
            writer.write(b"bye\n")
            assert await server.node.next("ended") == (session, False)
            assert await reader.readline() == b"Mfarewell\n"
            writer.close()

    on_loop(scenario())


def test_tls_adds_few_calls_to_a_request_and_its_response(
    on_loop: Run, tmp_path: Path, authority: Authority
) -> None:
    async def count_calls(files: TlsFiles | None, context: ssl.SSLContext | None) -> int:
        async with scripted_server(tmp_path, tls=files) as server:
            reader, writer, session = await admitted(server, context)
            await server.node.next("flush")
            writer.write(b"asked\n")
            # Read on behalf of the loop, which would mix its own calls with the connection's.
            assert select.select([session.io._socket], [], [], 5)[0]
            with recorded_calls() as calls:
                session.io._read_socket()
                session.io.write(b"answered\n")
            assert await reader.readexactly(15) == b"answered\nasked\n"
            assert calls.failed == []
            writer.close()
            return len(calls.python)

    plain = on_loop(count_calls(None, None))
    files = authority.issue("client-port", "127.0.0.1", "localhost")
    assert on_loop(count_calls(files, authority.client_context())) <= plain + 4


def test_corrupt_tls_record_ends_the_session_before_the_flush(
    on_loop: Run, tmp_path: Path, authority: Authority
) -> None:
    """Releasing an undelivered grant depends on this order."""

    async def scenario() -> None:
        files = authority.issue("client-port", "127.0.0.1", "localhost")
        async with scripted_server(tmp_path, tls=files) as server:
            _reader, writer, session = await admitted(server, authority.client_context())
            await server.node.next("flush")
            server.node.log.clear()
            server.node.session_data(session, b"asked\n")
            session.io._decrypt(b"\x17\x03\x03\x00\x05spoilt")
            await server.node.next("flush")
            assert server.node.log == ["data", "ended", "flush"]
            writer.close()

    on_loop(scenario())


@pytest.mark.costly(quick=1)
def test_wrong_token_gets_a_delayed_response_outside_the_pool(on_loop: Run, tmp_path: Path, tls: Tls) -> None:
    async def scenario() -> None:
        limits = ShellLimits(refusal_delay_s=0.2, refusals=1)
        async with scripted_server(tmp_path, tls=tls[0], limits=limits) as server:
            loop = asyncio.get_running_loop()
            clients = [await dial_client(server, tls=tls[1]) for _ in range(2)]
            for reader, _ in clients:
                await reader.readline()
            assert len(server.shell.clients.admission) == 2
            sent_at = loop.time()
            # Both arrive in one iteration, so the delay cannot end between them.
            for _, writer in clients:
                writer.write(b"wrong\n")
            for _ in clients:
                await server.node.next("data")
            assert len(server.shell.clients.admission) == 0
            responses = [await read_until_closed(reader) for reader, _ in clients]
            assert sorted(responses) == [b"", b"Eauth_failed\n"], "the one over the limit gets no response"
            assert loop.time() - sent_at > 0.15
            for _, writer in clients:
                writer.close()

    on_loop(scenario())


@pytest.mark.costly(quick=1)
def test_authentication_times_out(on_loop: Run, tmp_path: Path, tls: Tls) -> None:
    async def scenario() -> None:
        async with scripted_server(tmp_path, tls=tls[0], limits=ShellLimits(handshake_s=0.3)) as server:
            reader, writer = await dial_client(server, tls=tls[1])
            assert await reader.read() == BANNER + b"Eauth_timeout\n"
            writer.close()
            await server.node.next("ended")

    on_loop(scenario())


def test_authentication_deadline_includes_tls(on_loop: Run, tmp_path: Path, authority: Authority) -> None:
    async def scenario() -> None:
        files = authority.issue("client-port", "127.0.0.1")
        async with scripted_server(tmp_path, tls=files, limits=ShellLimits(handshake_s=0.1)) as server:
            reader, writer = await dial_client(server)
            writer.write(b"\x16\x03\x01\x02\x00half a record")
            await expect_closed(reader)
            writer.close()
            assert "opened" not in server.node.log
            assert len(server.shell.clients) == 0
            assert len(server.shell.clients.admission) == 0

    on_loop(scenario())


@pytest.mark.parametrize(
    ("sent", "expected"),
    [
        (b"GET / HTTP/1.1\r\n\r\n", "looks like HTTP"),
        (b"SSH-2.0-x\r\n", "looks like SSH"),
        (bytes(100), "does not look like TLS"),
    ],
)
def test_non_tls_input_is_logged_and_closed(
    on_loop: Run, tmp_path: Path, authority: Authority, sent: bytes, expected: str
) -> None:
    async def scenario() -> None:
        async with scripted_server(tmp_path, tls=authority.issue("client-port", "127.0.0.1")) as server:
            reader, writer = await dial_client(server)
            writer.write(sent)
            await expect_closed(reader)
            writer.close()
            assert expected in server.logged()
            assert "Traceback" not in server.logged()

    on_loop(scenario())


def test_full_pool_evicts_the_oldest_idle_connection(on_loop: Run, tmp_path: Path) -> None:
    async def scenario() -> None:
        limits = ShellLimits(unauthenticated=2, silent_s=-1.0)  # Every connection counts as idle.
        async with scripted_server(tmp_path, limits=limits) as server:
            oldest, writer_1 = await dial_client(server)
            await oldest.readline()
            second, writer_2 = await dial_client(server)
            await second.readline()
            third, writer_3 = await dial_client(server)
            await third.readline()
            await expect_closed(oldest)
            writer_2.write(b"in\nstill here\n")
            assert await second.readline() == b"still here\n"
            for writer in (writer_1, writer_2, writer_3):
                writer.close()

    on_loop(scenario())


def test_full_pool_without_idle_connections_rejects_new_ones(on_loop: Run, tmp_path: Path) -> None:
    async def scenario() -> None:
        limits = ShellLimits(unauthenticated=1, silent_s=60.0)
        async with scripted_server(tmp_path, limits=limits) as server:
            first, writer_1 = await dial_client(server)
            await first.readline()
            newcomer, writer_2 = await dial_client(server)
            assert await newcomer.read() == b""
            writer_1.write(b"in\n")
            await server.node.next("data")
            third, writer_3 = await dial_client(server)
            assert await third.readline() == BANNER, "authentication frees the pool slot"
            for writer in (writer_1, writer_2, writer_3):
                writer.close()

    on_loop(scenario())


def test_slow_consumer_is_closed(on_loop: Run, tmp_path: Path, tls: Tls) -> None:
    async def scenario() -> None:
        limits = ShellLimits(slow_consumer_s=0.1, drain_s=0.1)
        async with scripted_server(tmp_path, tls=tls[0], limits=limits) as server:
            _reader, writer, session = await admitted(server, tls[1])
            writer.transport.pause_reading()  # type: ignore[attr-defined]
            writer.write(b"flood\n")
            assert await server.node.next("slow") is session
            assert await server.node.next("ended") == (session, False)
            writer.transport.abort()

    on_loop(scenario())


def test_reading_resumes_when_the_write_buffer_drains(on_loop: Run, tmp_path: Path, tls: Tls) -> None:
    async def scenario() -> None:
        async with scripted_server(tmp_path, tls=tls[0]) as server:
            reader, writer, _session = await admitted(server, tls[1])
            writer.write(b"flood\n")
            await reader.readexactly(1024 * 16 * 1024)
            writer.write(b"and on\n")
            assert await reader.readline() == b"and on\n"
            assert "slow" not in server.node.log
            writer.close()

    on_loop(scenario())


def test_reset_ends_the_session(on_loop: Run, tmp_path: Path) -> None:
    async def scenario() -> None:
        async with scripted_server(tmp_path) as server:
            _reader, writer, session = await admitted(server, None)
            sock = writer.get_extra_info("socket")
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
            writer.transport.abort()
            assert await server.node.next("ended") == (session, False)

    on_loop(scenario())


def test_connection_limit_rejects_new_clients_until_one_leaves(on_loop: Run, tmp_path: Path) -> None:
    async def scenario() -> None:
        async with scripted_server(tmp_path, descriptors=16) as server:
            server.shell.clients._connections_max = 1
            _first, writer_1, _session = await admitted(server, None)
            newcomer, writer_2 = await dial_client(server)
            assert await newcomer.read() == b""
            writer_1.close()
            await server.node.next("ended")
            later, writer_3 = await dial_client(server)
            assert await later.readline() == BANNER
            writer_2.close()
            writer_3.close()

    on_loop(scenario())


def test_shutdown_closes_all_connections(on_loop: Run, tmp_path: Path, tls: Tls) -> None:
    async def scenario() -> None:
        async with scripted_server(tmp_path, tls=tls[0]) as server:
            reader, writer, _session = await admitted(server, tls[1])
            _silent, silent_writer = await dial_client(server)  # With TLS, it stalls in the handshake.
            port = server.client_port
        assert await reader.read() == b""
        writer.close()
        silent_writer.close()
        with socket.socket() as again:
            again.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            again.bind(("127.0.0.1", port))

    on_loop(scenario())
