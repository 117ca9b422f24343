"""The four TLS modes."""

import asyncio
import itertools
import logging
from pathlib import Path

import pytest
import uvloop

from tests.support.client_steps import dispatcher_of
from tests.support.fake_server import run_pending
from tests.support.lock_table import FakeLockTable
from tests.support.self_signed import certificate, server_context
from tests.support.waiting import soon
from ticketing.client import InvalidInputError, TicketBroker, TicketError
from ticketing.protocol import frames


@pytest.fixture
def pem(tmp_path):
    return certificate(tmp_path)


async def acquires(broker):
    async with await broker.acquire("key", 5, 30, 0):
        pass


@pytest.mark.costly(quick=1)
@pytest.mark.parametrize("secure", [True, False])
async def test_closing_at_any_step_of_a_dial_closes_the_socket(new_server, new_broker, clock, pem, secure):
    server = await new_server(tls=server_context(pem) if secure else None)
    for iterations in itertools.count(1):
        broker = new_broker(server, tls=str(pem) if secure else "off")
        ready = asyncio.ensure_future(broker.wait_ready(5))
        for _ in range(iterations):
            await asyncio.sleep(0)
        connected = dispatcher_of(broker).pool.is_ready
        closing = dispatcher_of(broker).stop()
        await clock.advance(0.5)  # asyncio gives up a TLS shutdown after a second
        assert all(future.done() for future in closing), iterations
        await broker.aclose()
        await asyncio.gather(ready, return_exceptions=True)
        if connected:
            break


async def test_only_the_given_ca_is_trusted(new_server, pem):
    server = await new_server(tls=server_context(pem))
    server.answer = lambda request: request.grant(5) if request.opcode == frames.Q else request.released()
    async with TicketBroker([server.address], tls=str(pem)) as broker:
        await acquires(broker)
    async with TicketBroker([server.address], tls="system-roots") as broker:
        with pytest.raises(TicketError) as caught:
            await acquires(broker)
        assert caught.value.kind == "io"
        assert "certificate" in str(caught.value)
    assert len(server.log) == 2


async def test_insecure_mode_connects_and_warns(new_server, pem, caplog):
    server = await new_server(tls=server_context(pem))
    with caplog.at_level(logging.WARNING, "ticketing.client"):
        async with TicketBroker([server.address], tls="insecure-skip-verify") as broker:
            assert await broker.wait_ready(5)
    assert "verification" in caplog.text


async def test_a_closing_transport_is_not_closed_again(new_server, pem, monkeypatch):
    """After a second `close`, asyncio ignores the later `abort`."""
    server, again = await new_server(tls=server_context(pem)), []
    async with TicketBroker([server.address], tls=pem) as broker:
        assert await broker.wait_ready(30)
        session = dispatcher_of(broker).pool.leader_session
        session._transport.close()
        monkeypatch.setattr(session._transport, "close", lambda: again.append(True))
        session.close("closed", "the client closed the connection", flush=True)
    assert not again


async def test_tls_never_falls_back_to_plain_tcp(new_server, pem):
    server = await new_server()
    async with TicketBroker([server.address], tls=pem) as broker:
        assert not await broker.wait_ready(0.5)
        with pytest.raises(TicketError, match=f"{server.address}: .*TLS") as caught:
            await broker.acquire("key", 0, 30, 0)
        assert caught.value.kind == "not_connected"
    assert server.connections > 1
    assert not server.open_sessions


async def test_plain_client_suggests_tls(new_server, new_broker, clock, pem):
    server = await new_server(tls=server_context(pem))
    broker = new_broker(server)
    call = asyncio.ensure_future(broker.acquire("key", 4, 30, 0))
    await soon(
        lambda: (
            broker._runtime is not None and all(one.session for one in dispatcher_of(broker).pool.connections)
        )
    )
    await run_pending()
    await clock.jump(3.1)
    await clock.jump(1)
    with pytest.raises(TicketError, match=r"no banner .* may expect TLS") as caught:
        await call
    assert caught.value.kind == "timeout"


def test_constructor_refuses_an_unusable_ca_file(tmp_path):
    empty = tmp_path / "empty.pem"
    empty.write_text("nothing")
    for mode in (tmp_path / "missing.pem", empty, "on"):
        with pytest.raises(TicketError) as caught:
            TicketBroker(["127.0.0.1:1"], tls=mode)
        assert caught.value.kind == "io"
        assert "system-roots" in str(caught.value)


async def test_verified_tls_follows_hints(new_server, pem):
    leader = await new_server(tls=server_context(pem))
    leader.answer = lambda request: request.grant(5) if request.opcode == frames.Q else request.released()
    server = await new_server(tls=server_context(pem), leader=leader.address)
    async with TicketBroker([server.address], tls=pem) as broker:
        await acquires(broker)
        assert leader.connections == 1
        # The ninth hinted address evicts the oldest.
        for port in range(1, 12):
            server.broadcast(frames.encode_leader(f"127.0.0.1:{port}"))
        await soon(
            lambda: broker._runtime is not None and len(dispatcher_of(broker).pool.connections) == 2 + 8
        )
        await asyncio.sleep(0.01)


@pytest.mark.costly
async def test_large_response_batch_works_on_uvloop(new_server, pem):
    server = await new_server(tls=server_context(pem))
    FakeLockTable(server)

    async def work():
        async with TicketBroker([server.address], tls=str(pem)) as broker:

            async def one(number):
                async with await broker.acquire(f"{number}-".ljust(120, "k"), 5, 30, 0) as ticket:
                    return ticket.token

            # The responses fill the read buffer several times.
            return await asyncio.gather(*[one(number) for number in range(2000)])

    tokens = await asyncio.to_thread(uvloop.run, work())
    assert sorted(tokens) == list(range(1, 2001))
    assert sorted(await work()) == list(range(2001, 4001))


@pytest.mark.parametrize("saved", [str, str.encode, lambda text: "\ufeff" + text.replace("\n", "\r\n")])
async def test_a_ca_from_memory_overrides_the_configuration(new_server, pem, tmp_path, saved):
    server = await new_server(tls=server_context(pem))
    FakeLockTable(server)
    (tmp_path / "client.toml").write_text(f'addrs = ["{server.address}"]\ntls = "system-roots"\n')
    ca = "".join(pem.read_text().partition("-----BEGIN CERTIFICATE-----")[1:])
    async with TicketBroker.from_config(tmp_path, ca_pem=saved(ca)) as broker:
        broker._settings.access.reload()  # as after a failed connection
        await acquires(broker)


@pytest.mark.parametrize(
    ("options", "advice"),
    [
        ({"ca_pem": ""}, "ca_pem: found no usable certificate"),
        ({"ca_pem": "ca.pem"}, "ca_pem: found no usable certificate"),
        ({"ca_pem": Path("ca.pem")}, "pass a path as `tls`"),
        ({"ca_pem": "text", "tls": "system-roots"}, "cannot be combined"),
        ({"tls": "-----BEGIN CERTIFICATE-----\n"}, "pass PEM text as `ca_pem`"),
    ],
)
def test_an_unusable_ca_from_memory_is_refused(options, advice):
    with pytest.raises(InvalidInputError, match=advice):
        TicketBroker(["127.0.0.1:1"], **options)
