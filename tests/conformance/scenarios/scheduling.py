"""Queue positions, key sets and semaphores: the `W` request and its replies."""

import asyncio

from tests.conformance import wire
from tests.conformance.context import Context, now, scenario
from tests.conformance.scenarios.arguments import assert_invalid
from tests.conformance.server import Request
from tests.conformance.wire import ACQUIRE


async def leader_and_broker(ctx: Context):
    server = await ctx.server()
    return server, await ctx.ready_broker(server)


async def aged(server, opcode: str = "W") -> Request:
    """Return the next request after it has waited for 0.3 s."""
    request = await server.next(opcode)
    await asyncio.sleep(0.3)
    return request


def assert_keeps_position(first: Request, repeat: Request, began: float) -> None:
    assert repeat.frame.number != first.frame.number
    assert repeat.frame.keys == (first.frame.keys or (first.frame.key,))
    assert 0.29 <= repeat.frame.age_s <= repeat.at - began + 0.01
    if first.frame.opcode == "W":
        assert repeat.frame.first_us == first.frame.first_us


@scenario("client-library")
async def every_request_of_a_call_states_the_same_start(ctx: Context) -> None:
    """A new leader pauses a key until it has seen the start of each call that waited at the old one."""
    server = await ctx.server()
    broker = await ctx.broker(server)
    keys = [f"key-{number}" for number in range(8)]
    for key in keys[:4]:  # These may have to wait for a session.
        broker.lock(key, wait=200)
    await broker.ready()
    for key in keys[4:]:
        broker.lock(key, wait=200)
    requests = [await server.next("W") for _ in keys]
    starts = {request.frame.key: request.frame.first_us for request in requests}
    for _change_of_leader in range(2):
        for request in requests:
            request.answer("V")
        server.name_leader(server.address)
        requests = [await server.next("W") for _ in keys]
        assert {request.frame.key: request.frame.first_us for request in requests} == starts


@scenario("client-library")
async def an_acquire_repeated_after_not_leading_carries_its_age(ctx: Context) -> None:
    server, broker = await leader_and_broker(ctx)
    began = now()
    acquire = broker.acquire()
    first = await aged(server, ACQUIRE)
    first.answer("V")
    server.name_leader(server.address)
    repeat = await server.next("W")
    assert_keeps_position(first, repeat, began)
    if ctx.library.has_acquire:  # The repeat is a `W`, but the call still reports its loss.
        repeat.session.end()
        assert await acquire.kind() == "indeterminate"


@scenario("client-library")
async def a_lost_lock_is_repeated_only_after_its_cancel_is_confirmed(ctx: Context) -> None:
    server, broker = await leader_and_broker(ctx)
    began = now()
    lock = broker.lock("a", "b")
    first = await aged(server)
    first.session.end()
    cancel = await aged(server, "C")
    assert (cancel.frame.number, cancel.frame.key) == (first.frame.number, first.frame.key)
    assert all(frame.opcode == "C" for frame in server.unread)
    cancel.answer("N")
    repeat = await server.next("W")
    assert_keeps_position(first, repeat, began)
    repeat.grant(5)
    assert (await lock.ticket()).token == 5


@scenario("client-library")
async def a_lock_whose_cancel_is_never_confirmed_is_indeterminate(ctx: Context) -> None:
    server, broker = await leader_and_broker(ctx)
    began = now()
    lock = broker.lock("key", wait=7)
    (await server.next("W")).session.end()
    assert await lock.kind() == "indeterminate"
    assert now() - began > 6.9
    assert {frame.opcode for frame in server.unread} == {"C"}


@scenario("client-library")
async def a_lock_leaves_a_partitioned_leader_before_an_acquire_gives_up(ctx: Context) -> None:
    old = await ctx.server()
    new = await ctx.server(leader=old.address)
    broker = await ctx.ready_broker(old, new)
    plain = broker.attempt("plain")
    patient = await old.next(ACQUIRE)
    began = now()
    lock = broker.lock("key")
    first = await aged(old)
    new.name_leader(new.address)
    cancel = await new.next("C")
    patient.answer("T")
    assert await plain.kind() == "timeout"
    cancel.answer("N")
    repeat = await new.next("W")
    assert_keeps_position(first, repeat, began)
    first.grant(5)
    orphan = await new.next("R")
    assert orphan.frame.number == 5
    orphan.answer("N")
    repeat.grant(6)
    assert (await lock.ticket()).token == 6


@scenario("client-library")
async def a_long_wait_is_sent_in_parts_that_keep_their_position(ctx: Context) -> None:
    server, broker = await leader_and_broker(ctx)
    began = now()
    broker.lock("key", wait=3600)
    first = await aged(server)
    first.answer("T")
    repeat = await server.next("W")
    assert_keeps_position(first, repeat, began)
    assert 250 <= first.frame.wait <= 255
    assert 250 <= repeat.frame.wait <= 255


@scenario("client-library")
async def a_key_set_is_one_request_and_one_release(ctx: Context) -> None:
    server, broker = await leader_and_broker(ctx)
    keys = [f"{number:0>128}" for number in range(16)]
    lock = broker.lock(*keys, keys[0])
    request = await server.next("W")
    assert (request.frame.keys, request.frame.limit) == (tuple(key.encode() for key in keys), 0)
    request.grant(5)
    ticket = await lock.ticket()
    assert (ticket.keys, ticket.slot) == (keys, None)
    ticket.begin("release")
    assert (await server.next("R")).frame.raw == wire.numbered("R", 5, keys[0].encode())


@scenario("client-library")
async def a_permit_has_a_slot_and_is_released_by_name(ctx: Context) -> None:
    server, broker = await leader_and_broker(ctx)
    for token, slot in ((5, 0), (6, 10), (7, 9999)):
        lock = broker.lock("pool", limit=10_000)
        request = await server.next("W")
        assert request.frame.limit == 10_000
        request.grant(token, slot=slot)
        ticket = await lock.ticket()
        assert (ticket.key, ticket.slot) == ("pool", slot)
    ticket.begin("release")
    assert (await server.next("R")).frame.raw == wire.numbered("R", 7, b"pool")


@scenario("client-library")
async def a_permit_that_crosses_its_cancel_is_released(ctx: Context) -> None:
    server, broker = await leader_and_broker(ctx)
    lock = broker.lock("pool", limit=2)
    request = await server.next("W")
    await lock.drop()
    (await server.next("C")).answer("N")
    request.grant(5, slot=1)
    assert (await server.next("R")).frame.raw == wire.numbered("R", 5, b"pool")


@scenario("client-library")
async def a_grant_with_the_wrong_slot_closes_the_session(ctx: Context) -> None:
    for limit, slot in ((2, 2), (2, None), (None, 0)):
        server, broker = await leader_and_broker(ctx)
        lock = broker.lock("pool", limit=limit, wait=0)
        (await server.next("W")).grant(5, slot=slot)
        assert await lock.kind() == "indeterminate", (limit, slot)


@scenario("client-library")
async def conflict_and_unsupported_are_not_retried(ctx: Context) -> None:
    server, broker = await leader_and_broker(ctx)
    for opcode, kind in (("K", "conflict"), ("U", "unsupported")):
        lock = broker.lock("pool", limit=2)
        (await server.next("W")).answer(opcode)
        assert await lock.kind() == kind
    assert len(server.log) == len(server.sessions) == 2


@scenario("fields")
async def invalid_sets_and_limits_are_refused_before_sending(ctx: Context) -> None:
    server, broker = await leader_and_broker(ctx)
    for count in (0, 17):
        assert_invalid(await broker.lock(*map(str, range(count))).failure(), "keys", "16")
    for limit in (0, 10_001, 65_537):
        assert_invalid(await broker.lock("pool", limit=limit).failure(), "limit")
    assert await broker.lock("a", "b c").kind() == "invalid_input"
    assert not server.log


@scenario("client-library")
async def a_clock_sample_follows_the_handshake_and_each_keep_alive(ctx: Context) -> None:
    server = await ctx.server(keeps_alive=False)
    await ctx.ready_broker(server)
    samples = server.sessions[0].clock_samples
    await server.until(lambda: len(samples) == 1, "the first sample")
    server.broadcast(wire.KEEP_ALIVE)
    await server.until(lambda: len(samples) == 2, "the second sample")
    assert {(frame.wait, frame.lease, frame.key, frame.age_s) for frame in samples} == {(0, 0, b"-", 0)}
    assert samples[0].raw < samples[1].raw
    server.broadcast(wire.KEEP_ALIVE * 2)
    await server.until(lambda: len(samples) > 2, "a sample for keep-alives that arrive together")
