"""Reaching the leader: configuration, leader hints, redialling and the first connection."""

import asyncio

import pytest

from tests.support.client_steps import dispatcher_of, held, resolve_names_to_loopback
from tests.support.fake_server import DOMAIN, FIRST_TOKEN, run_pending
from tests.support.lock_table import FakeLockTable
from tests.support.waiting import soon
from ticketing import AuthError, InvalidInputError, NotConnected, TicketBroker
from ticketing.client.net import connection
from ticketing.client.net.pool import HINTED_MAX
from ticketing.common.units import NEVER_NS
from ticketing.protocol import frames


@pytest.fixture(autouse=True)
def isolated(monkeypatch, tmp_path):
    resolve_names_to_loopback(monkeypatch)
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / "home"))
    for name in ("CONFIG", "ADDRS", "TOKEN", "TLS"):
        monkeypatch.delenv(f"TICKETING_{name}", raising=False)


def by_name(server):
    return server.address.replace("127.0.0.1", "node.test")


@pytest.mark.parametrize("source", [".", "ticketing-cluster", "home/ticketing", "file", "folder", "variable"])
def test_from_config_finds_the_file(threaded, tmp_path, monkeypatch, source):
    threaded.server.tokens = ("secret",)
    file = tmp_path / source / "client.toml"
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_text(f'addrs = ["{threaded.address}"]\ntoken = "secret"\n')
    if source == "variable":
        monkeypatch.setenv("TICKETING_CONFIG", str(file))
    with TicketBroker.from_config({"file": file, "folder": source}.get(source)) as broker:
        assert broker.wait_ready_sync(5)


def test_options_override_the_environment(threaded, monkeypatch):
    threaded.server.tokens = ("secret",)
    monkeypatch.setenv("TICKETING_ADDRS", f"tcp://{threaded.address},")
    monkeypatch.setenv("TICKETING_TOKEN", "wrong\n")
    with TicketBroker.from_config() as broker:
        with pytest.raises(AuthError):
            broker.wait_ready_sync(5)
        assert broker.connection_errors()[threaded.address].kind == "auth_failed"
    with TicketBroker.from_config(token="secret") as broker:
        assert broker.wait_ready_sync(5)
        assert broker.connection_errors() == {}


@pytest.mark.parametrize("path", [None, "missing.toml", "broken.toml"])
def test_configuration_error_names_the_file(tmp_path, path):
    (tmp_path / "broken.toml").write_text("addrs = [")
    with pytest.raises(InvalidInputError) as caught:
        TicketBroker.from_config(path)
    assert str(tmp_path / (path or "client.toml")) in str(caught.value)


async def test_first_try_acquire_follows_a_loopback_hint(new_server, new_broker):
    leader = await new_server()
    FakeLockTable(leader)
    broker = new_broker(await new_server(leader=leader.address))
    async with await broker.acquire("key", 0, 30, 0):
        assert [request.wait for request in leader.log] == [0]


@pytest.mark.parametrize("remote", ["source", "target"])
async def test_hint_needs_loopback_at_both_ends(new_server, remote):
    leader = await new_server()
    follower = await new_server(leader=by_name(leader) if remote == "target" else leader.address)
    async with TicketBroker([by_name(follower) if remote == "source" else follower.address]) as broker:
        assert not await broker.wait_ready(0)
        await soon(lambda: dispatcher_of(broker).pool.leader)
        assert all(connection.configured for connection in dispatcher_of(broker).pool.connections)


async def test_hinted_port_of_another_cluster_is_not_used(new_server, new_broker):
    unrelated = await new_server(domain=f"{FIRST_TOKEN + 1}.00000000000000bb")
    broker = new_broker(await new_server(leader=unrelated.address))
    await broker.wait_ready(0)
    await soon(lambda: unrelated.connections >= 2)
    assert not await broker.wait_ready(0)
    assert broker.domain == DOMAIN


async def test_hinted_connections_are_bounded(new_server, new_broker):
    follower = await new_server()
    broker = new_broker(follower)
    assert await broker.wait_ready(5)
    hinted = [(await new_server(leader=None)).address for _ in range(HINTED_MAX + 3)]
    follower.open_sessions[0].send(b"".join(map(frames.encode_leader, hinted)))
    pool = dispatcher_of(broker).pool
    await soon(lambda: pool.connections[-1].address == hinted[-1])
    assert [each.address for each in pool.connections if not each.configured] == hinted[3:]


async def test_release_follows_a_hint_while_closing(new_server, new_broker):
    old, new = await new_server(), await new_server()
    broker = new_broker(old)
    (await held(old, broker)).close()
    closing = asyncio.create_task(broker.aclose())
    await old.next(frames.RELEASE)
    old.leader = new.address
    old.broadcast(frames.encode_moved(new.address))
    (await new.next(frames.RELEASE)).released()
    await closing


@pytest.mark.costly(quick=1)
@pytest.mark.parametrize("indirect", [True, False])
async def test_only_indirect_sessions_are_redialled_and_the_rate_is_bounded(new_server, clock, indirect):
    follower = await new_server(leader=by_name(await new_server()))
    started = clock.now_ns()
    async with TicketBroker(
        [by_name(follower) if indirect else follower.address], clock=clock.now_ns
    ) as broker:
        await broker.wait_ready(0)
        await soon(lambda: len(follower.open_sessions) == 2)
        for _ in range(80):
            await clock.advance(0.05, follower)
    redials, seconds = follower.connections - 2, (clock.now_ns() - started) / 1e9
    assert 5 <= redials <= 20 + 2 * seconds if indirect else redials == 0


async def test_a_redial_resets_the_back_off_after_a_short_session(new_server, clock, monkeypatch):
    resets = []
    monkeypatch.setattr(connection, "SHORT_SESSION_NS", NEVER_NS)
    monkeypatch.setattr(connection.Backoff, "reset", lambda backoff: resets.append(backoff))
    follower = await new_server(leader=by_name(await new_server()))
    async with TicketBroker([by_name(follower)], clock=clock.now_ns) as broker:
        await broker.wait_ready(0)
        await soon(lambda: len(follower.open_sessions) == 2)
        await clock.advance(1, follower)
        await soon(lambda: follower.connections > 2)
        assert resets


async def test_try_acquire_waits_only_during_startup(new_server, new_broker, clock):
    broker = new_broker(await new_server(leader=by_name(await new_server())))
    first = asyncio.create_task(broker.acquire("key", 0, 30, 0))
    await run_pending()
    await clock.jump(1)
    assert not first.done()
    await clock.jump(2.1)
    assert isinstance(first.exception(), NotConnected)
    second = asyncio.create_task(broker.acquire("key", 0, 30, 0))
    await run_pending()
    assert isinstance(second.exception(), NotConnected)
