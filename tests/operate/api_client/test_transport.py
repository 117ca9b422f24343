"""Connection reuse, time limits and streams, against scripted servers on loopback."""

import asyncio
import contextlib
import socket
from pathlib import Path
from unittest.mock import Mock

import pytest

from tests.support.self_signed import certificate
from ticketing.operate.api_client import client, names, transport
from ticketing.operate.api_client.client import AdminAccess, AdminClient
from ticketing.operate.api_client.errors import AdminError
from ticketing.operate.api_client.trust import Trust

OK = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n{}"
CHUNKED = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n"
PATIENT_S = 60


@contextlib.asynccontextmanager
async def scripted(*answers):
    """Answer requests in turn, and close at an empty answer. Yield a client, the address and the connections used."""
    script, used, writers = iter(answers), [], []

    async def serve(reader, writer):
        writers.append(writer)
        with contextlib.suppress(asyncio.IncompleteReadError, OSError):
            while await reader.readuntil(b"\r\n\r\n"):
                used.append(writers.index(writer))
                if not (answer := next(script)):
                    break
                writer.write(answer)
        writer.close()

    async with await asyncio.start_server(serve, "127.0.0.1", 0) as server:
        address = f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
        async with AdminClient(AdminAccess((("node-1", address),), "token")) as admin:
            yield admin, address, used
        for writer in writers:
            writer.close()


async def test_requests_share_a_connection_until_it_is_old(monkeypatch):
    monkeypatch.setattr(transport, "KEEPALIVE_S", 3600)
    async with scripted(OK, OK, OK) as (admin, address, used):
        for _ in range(3):
            assert await admin.call(address, "GET", "/x", timeout_s=PATIENT_S) == {}
            monkeypatch.setattr(transport, "KEEPALIVE_S", 0 if len(used) == 1 else 3600)
    assert used == [0, 0, 1]


@pytest.mark.parametrize(("method", "connections"), [("GET", [0, 0, 1]), ("POST", [0, 0])])
async def test_only_a_read_is_repeated_after_a_lost_connection(monkeypatch, method, connections):
    monkeypatch.setattr(transport, "KEEPALIVE_S", 3600)
    async with scripted(OK, b"", b"") as (admin, address, used):
        await admin.call(address, "GET", "/x", timeout_s=PATIENT_S)
        with pytest.raises(AdminError, match="the connection was lost"):
            await admin.call(address, method, "/x", timeout_s=PATIENT_S)
    assert used == connections


async def test_connections_are_bounded_and_every_request_is_served(monkeypatch):
    monkeypatch.setattr(transport, "KEEPALIVE_S", 3600)
    async with scripted(*[OK] * 30) as (admin, address, used):
        await asyncio.gather(*(admin.call(address, "GET", "/x", timeout_s=PATIENT_S) for _ in range(30)))
    assert (len(used), len(set(used))) == (30, transport.CONNECTIONS_MAX)


async def test_an_unfinished_response_is_never_taken_for_the_next_one(monkeypatch):
    monkeypatch.setattr(transport, "CONNECTIONS_MAX", 1)
    async with scripted(OK[:-1], OK) as (admin, address, used):
        call = asyncio.create_task(admin.call(address, "GET", "/x", timeout_s=PATIENT_S))
        while not used:  # noqa: ASYNC110
            await asyncio.sleep(0.01)
        call.cancel()
        assert await admin.call(address, "GET", "/x", timeout_s=PATIENT_S) == {}
    assert used == [0, 1]


async def test_a_body_that_stalls_times_out():
    async with scripted(OK[:-1]) as (admin, address, _):
        with pytest.raises(AdminError, match="no answer within"):
            await admin.call(address, "GET", "/x", timeout_s=0.1)


async def test_a_client_port_is_recognized_although_it_stays_open():
    async with scripted(b"TICKETING/1 nonce\n") as (admin, address, _):
        with pytest.raises(AdminError, match="expected HTTP"):
            await admin.call(address, "GET", "/x", timeout_s=PATIENT_S)


@pytest.mark.parametrize(
    ("end", "message"), [(b"0\r\n\r\n", "the stream closed"), (b"9\r\n123456789\r\n", "a line of more than")]
)
async def test_a_stream_yields_whole_lines_of_bounded_length(monkeypatch, end, message):
    monkeypatch.setattr(client, "LINE_BYTES_MAX", 8)
    async with scripted(CHUNKED + b"3\r\na\nb\r\n3\r\nc\n\n\r\n" + end) as (admin, address, _):
        lines = admin.lines(address, "/x")
        assert [await anext(lines) for _ in range(3)] == [b"a\n", b"bc\n", b"\n"]
        with pytest.raises(AdminError, match=message):
            await anext(lines)


async def test_a_name_works_if_any_of_its_addresses_does(monkeypatch):
    connect = asyncio.open_connection

    async def resolve(_host):
        return [(socket.AF_INET, (ip, 0)) for ip in ("silent", "refusing", "127.0.0.1")]

    async def dial(ip, **options):
        if ip == "silent":
            await asyncio.Future()
        if ip == "refusing":
            raise ConnectionRefusedError
        return await connect(ip, **options)

    monkeypatch.setattr(names, "resolve", resolve)
    monkeypatch.setattr(asyncio, "open_connection", dial)
    async with scripted(OK) as (admin, address, _):
        named = address.replace("127.0.0.1", "several.test")
        assert await admin.call(named, "GET", "/x", timeout_s=PATIENT_S) == {}


async def test_a_stream_survives_a_pause_of_its_reader(monkeypatch):
    loop, received = asyncio.get_running_loop(), asyncio.StreamReader()
    reading = asyncio.create_task(transport.Response(200, Mock(read=received.readline), 3600, None).read())
    await asyncio.sleep(0)
    now = loop.time
    monkeypatch.setattr(loop, "time", lambda: now() + 7200)
    loop.call_later(0, received.feed_data, b"event\n")
    assert await reading == b"event\n"


def test_a_huge_ca_file_is_followed_without_being_held_in_memory(tmp_path):
    file = Path(certificate(tmp_path))
    trust = Trust(str(file))
    for _ in range(2):
        before = trust.context()
        file.write_bytes((b"#" * 63 + b"\n") * 20_000 + file.read_bytes())
        assert before is not trust.context() is trust.context()
    assert len(trust._loaded[0]) == 1 << 20
