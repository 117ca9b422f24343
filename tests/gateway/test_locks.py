"""Lock operations against a real node."""

import asyncio
import gc
import json
import socket
import struct
import time

import pytest

from tests.gateway.support import queued
from tests.support.waiting import eventually
from ticketing import Lock, TicketBroker
from ticketing.operate.api_client.controls import change_controls
from ticketing.protocol.reports.controls import Action, Change

pytestmark = pytest.mark.process


async def test_any_instance_extends_and_releases(api, cluster, start, key):
    grant = await (await start(cluster)).ok("acquire", key=key)
    gc.collect()
    assert grant["token"].isdigit()
    assert await api.code("acquire", key=key, wait=0) == "timeout"
    assert (await api.ok("extend", **grant | {"lease": 200}))["valid_ms"] > 190_000
    assert [await api.code(each, **grant) for each in ("release", "release", "extend")] == [
        "ok",
        "not_held",
        "not_held",
    ]


async def test_max_waiting_counts_for_each_client_token(api, billing, key):
    async def waiting():
        return (await api.ok("inspect", key=key))["waiting"]

    key = f"billing/{key}"
    grant, calls = await api.ok("acquire", key=key), []
    for caller in (api, api.using(billing)):
        calls.append(asyncio.ensure_future(caller.ok("acquire", key=key, max_waiting=1)))
        await eventually(waiting, len(calls))
        refused = await caller.post("acquire", key=key, max_waiting=1)
        assert (refused.code, refused.body["status"]) == ("timeout", 423)
        assert "max_waiting=1" in refused.body["detail"]
    for call in calls:
        await api.ok("release", **grant)
        grant = await call
    assert await api.code("acquire", key=key, max_waiting=0) == "invalid_input"


async def test_key_set(api, key):
    grant = await api.ok("acquire", keys=[key, f"{key}é"])
    assert grant["keys"] == [key, f"{key}é"]
    assert await api.code("acquire", key=f"{key}é", wait=0) == "timeout"
    await api.ok("release", key=f"{key}é", token=grant["token"])
    await api.ok("acquire", key=key, wait=0)


async def test_semaphore(api, key):
    permits = [await api.ok("acquire", key=key, limit=2) for _ in range(2)]
    assert [permit["slot"] for permit in permits] == [0, 1]
    assert await api.code("acquire", key=key, limit=2, wait=0) == "timeout"
    assert await api.code("acquire", key=key, limit=3) == "conflict"
    await api.ok("extend", **permits[1])
    await api.ok("release", **permits[1])
    assert (await api.ok("acquire", key=key, limit=2))["slot"] == 1


async def test_weights(api, key):
    one, three = [await api.ok("acquire", key=key, limit=5, **more) for more in ({}, {"weight": 3})]
    assert (one["slots"], three["slots"], three["slot"]) == ([0], [1, 2, 3], 1)
    state = await api.ok("inspect", key=key)
    assert ([holder["weight"] for holder in state["holders"]], state["in_use"]) == ([1, 3], 4)
    assert await api.code("acquire", key=key, limit=5, weight=2, wait=0) == "timeout"
    assert await api.code("acquire", key=key, limit=5, weight=6) == "invalid_input"
    await api.ok("extend", **three)
    await api.ok("release", **one)
    assert (await api.ok("acquire", key=key, limit=5, weight=2, wait=0))["slots"] == [0, 4]


async def test_pool(api, cluster, key):
    assert await api.code("acquire", key=key, pool=True) == "conflict"
    change_controls(cluster.access(), Change(Action.SET, key, limit=3))
    assert (await api.ok("acquire", key=key, pool=True, weight=2))["slots"] == [0, 1]
    assert await api.code("acquire", key=key, pool=True, weight=4) == "busy"
    assert await api.code("acquire", key=key) == "conflict"
    state = await api.ok("inspect", key=key)
    assert (state["pool_limit"], state["holders"][0]["limit"], state["pause"]) == (3, 3, None)


async def test_pause(api, cluster, key):
    assert "pause" not in (await api.post("acquire", key=key, pool=True)).body
    change_controls(cluster.access(), Change(Action.PAUSE, key, "incident 4711", for_s=3600))
    state = await api.ok("inspect", key=key)
    pause = state["pause"]
    assert (pause["key"], pause["reason"], bool(pause["who"])) == (key, "incident 4711", True)
    assert pause["until_ms"] / 1000 - time.time() == pytest.approx(3600, abs=120)
    assert (await api.ok("watch", **state | {"wait": 0}))["pause"] == pause
    for wait, code in (0, "busy"), (0.1, "timeout"):
        refused = await api.post("acquire", key=key, wait=wait)
        assert (refused.code, refused.body["pause"]) == (code, pause)
        assert "incident 4711" in refused.body["detail"]


async def test_only_a_grant_with_more_than_1000_slots_may_be_too_large_to_post(api, key):
    large, highest = [await api.ok("acquire", key=key, limit=10_000, weight=each) for each in (9000, 1000)]
    indented = {"data": json.dumps(highest, indent=4), "headers": {"Content-Type": "application/json"}}
    assert (await api.request("POST", "/v1/release", **indented)).code == "ok"
    assert "leave out a grant's `slots`" in (await api.post("release", **large)).body["detail"]
    del large["slots"]
    await api.ok("release", **large)


async def test_semaphore_limit_changes_while_it_is_in_use(api, key):
    old = await api.ok("acquire", key=key, limit=1)
    assert "limit 1" in (await api.post("acquire", key=key, limit=2)).body["detail"]
    wider = {"key": key, "limit": 2, "allow_other_limits": True, "wait": 0}
    assert await api.code("acquire", **wider) == "timeout"
    await api.ok("release", **old)
    assert [await api.code("acquire", **wider) for _ in range(3)] == ["ok", "ok", "timeout"]


async def test_readers_share_a_key_and_cannot_pass_a_writer(api, cluster, key):
    readers = [await api.ok("acquire", key=key, shared=True) for _ in range(2)]
    assert [(reader["shared"], "slot" in reader) for reader in readers] == [(True, False)] * 2
    writer = asyncio.create_task(api.ok("acquire", key=key))
    await queued(cluster, key, 1)
    assert await api.code("acquire", key=key, shared=True, wait=0) == "timeout"
    for reader in readers:
        assert not writer.done()
        await api.ok("extend", **reader)
        await api.ok("release", **reader)
    assert "shared" not in await writer


async def test_requests_on_one_connection_are_not_nested(api, cluster, key):
    """Behind a balancer they come from different callers, so an earlier grant must not help a later request."""
    async with api.raw(api.encode(key=key, shared=True)) as (reader, connection):
        assert b" 200 " in await reader.readuntil(b"}")
        async with api.raw(api.encode(key=key)):
            await queued(cluster, key, 1)
            connection.write(api.encode(key=key, shared=True, wait=0))
            assert b" 423 " in await reader.readline()


async def test_inspect_explains_a_wait(api, cluster, key):
    note, free = '10.0.3.7:8080 "é" <b>', f"{key}/free"
    grant = await api.ok("acquire", key=key, note=note, lease=200)
    async with api.raw(api.encode(keys=[key, free])):
        await queued(cluster, key, 1)
        held, reserved = await api.ok("inspect", key=key), await api.ok("inspect", key=free)
    (holder,) = held["holders"]
    assert (holder["token"], holder["note"], holder["keys"], held["waiting"]) == (
        grant["token"],
        note,
        [key],
        1,
    )
    assert 0 < holder["lease_left_ms"] <= 200_000
    assert (reserved["holders"], reserved["blocked_by"]) == ([], key)
    for bad in ("a\nb", "é" * 129):
        assert await api.code("acquire", key=free, note=bad) == "invalid_input"


async def test_watch_returns_each_change_on_any_gateway(api, cluster, start, key):
    other, state = await start(cluster, waiting=1), await api.ok("inspect", key=key)
    assert await other.ok("watch", **state, wait=0.05) == state
    watches = [asyncio.create_task(other.post("watch", **state)) for _ in range(2)]
    (refused,), (watching,) = await asyncio.wait(watches, return_when=asyncio.FIRST_COMPLETED)
    assert refused.result().code == "busy"
    grant = await api.ok("acquire", key=key, limit=2, note="first")
    state = (await watching).body
    assert [(each["note"], each["limit"], each["slot"]) for each in state["holders"]] == [("first", 2, 0)]
    await api.ok("release", **grant)
    assert (await api.ok("watch", **state))["holders"] == []


async def test_library_refusals(api, key):
    assert await api.code("acquire", key="a b") == "invalid_input"
    assert await api.code("release", key=key, token=str(2**62)) == "invalid_input"
    assert await api.code("acquire", key=key, lease=5, min_work_budget=5) == "insufficient_lease"


async def test_grant_of_another_domain_changes_nothing(api, key):
    grant = await api.ok("acquire", key=key)
    for operation in ("extend", "release"):
        assert await api.code(operation, **grant | {"domain": "1.0123456789abcdef"}) == "not_held"
    await api.ok("release", **grant)


async def test_http_and_native_callers_share_one_queue(api, cluster, key):
    async def native():
        async with broker.lock(key) as ticket:
            return ticket.token

    async def http():
        grant = await api.ok("acquire", key=key)
        await api.ok("release", **grant)
        return int(grant["token"])

    async with TicketBroker([cluster.nodes[0].spec.client], token=api.token) as broker:
        tasks = []
        async with broker.lock(key):
            for caller in (http, native, http, http, native):
                tasks.append(asyncio.create_task(caller()))
                await queued(cluster, key, len(tasks))
        tokens = await asyncio.gather(*tasks)
    assert tokens == sorted(tokens)


async def test_lease_end_counts_the_wait_and_precedes_the_next_grant(api, cluster, key):
    held = await api.ok("acquire", key=key)
    sent = time.monotonic()
    waiter = asyncio.create_task(api.ok("acquire", key=key, lease=3))
    await queued(cluster, key, 1)
    await asyncio.sleep(1)
    await api.ok("release", **held)
    valid_s = (await waiter)["valid_ms"] / 1000
    await api.ok("acquire", key=key)
    assert 3 < valid_s < time.monotonic() - sent


@pytest.mark.parametrize(
    "extra", [b"", b"GET / HTTP/1.1\r\nHost: x\r\n\r\n" * 1000], ids=["quiet", "pipelining"]
)
async def test_disconnect_leaves_the_queue(api, cluster, key, extra):
    await api.ok("acquire", key=key, lease=250)
    async with api.raw(api.encode(key=key, wait=255)) as (_, writer):
        await queued(cluster, key, 1)
        writer.write(extra)
    await queued(cluster, key, 0)


@pytest.mark.skipif(not hasattr(socket, "TCP_INFO"), reason="this system does not show a connection's state")
async def test_grant_is_released_if_the_loop_has_not_seen_the_disconnect(
    api, cluster, start, key, monkeypatch
):
    acquire, granted = Lock.acquire, asyncio.Event()

    async def disconnect_on_grant(lock):
        ticket = await acquire(lock)
        writer.get_extra_info("socket").shutdown(socket.SHUT_RDWR)
        # Block the loop until the gateway's kernel socket has acknowledged the FIN (state FIN_WAIT1 ends).
        while writer.get_extra_info("socket").getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 1) == b"\x04":
            pass
        granted.set()
        return ticket

    monkeypatch.setattr(Lock, "acquire", disconnect_on_grant)
    async with (await start(cluster)).raw(api.encode(key=key, lease=250)) as (_, writer):
        await granted.wait()
    await api.ok("acquire", key=key)


async def test_reset_after_the_response_keeps_the_grant(api, key):
    async with api.raw(api.encode(key=key)) as (reader, writer):
        await reader.readuntil(b"}")
        writer.get_extra_info("socket").setsockopt(
            socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0)
        )
    assert await api.code("acquire", key=key, wait=1) == "timeout"


async def test_connection_is_reused(api, key):
    async with api.raw() as (reader, writer):
        for _ in range(300):
            writer.write(api.encode(key=key, wait=0))
            assert b"Connection: close" not in await reader.readuntil(b"}")


@pytest.mark.parametrize(
    ("version", "idle_s"), [(b"HTTP/1.1", 0), (b"HTTP/1.0", 600), (b"HTTP/1.1\r\nConnection: close", 600)]
)
async def test_connection_closes_when_idle_or_on_request(cluster, start, key, version, idle_s):
    api = await start(cluster, idle_s=idle_s)
    async with api.raw(api.encode(key=key).replace(b"HTTP/1.1", version)) as (reader, _):
        head, body = (await reader.read()).split(b"\r\n\r\n")
    assert head.split()[1] == b"200"
    assert b"Content-Length: %d" % len(body) in head.splitlines()


async def test_full_gateway_refuses_waiters_and_serves_holders(cluster, start, key):
    api = await start(cluster, waiting=1, spare_connections=1)
    grant = await api.ok("acquire", key=key)
    waiter = asyncio.create_task(api.ok("acquire", key=key))
    await queued(cluster, key, 1)
    async with api.raw(), api.raw():
        assert await api.code("acquire", key=key) == "busy"
        await api.ok("release", **grant)
    await api.ok("release", **await waiter)
    await api.ok("acquire", key=key)
