"""Queue positions, key sets and semaphores on the wire."""

import asyncio

import pytest

from tests.support.client_steps import dispatcher_of
from tests.support.fake_server import run_pending
from tests.support.waiting import soon
from ticketing import Indeterminate, LockConflict, Unsupported
from ticketing.client.net.connection import Backoff
from ticketing.protocol import frames


@pytest.fixture
async def nodes(new_server, new_broker):
    """A leader, a follower and a broker that is connected to both."""
    leader = await new_server()
    follower = await new_server(leader=leader.address)
    broker = new_broker(leader, follower)
    assert await broker.wait_ready(5)
    await soon(lambda: len(dispatcher_of(broker).pool.sessions) == 2)
    return leader, follower, broker


async def release(server, ticket):
    ticket.close()
    request = await server.next(frames.RELEASE)
    request.released()
    assert await ticket.release()
    return request.key


@pytest.mark.parametrize("cause", ["transfer", "crash", "partition", "long wait"])
async def test_repeated_request_keeps_its_position(nodes, clock, cause):
    old, new, broker = nodes
    call = asyncio.create_task(broker.lock("key", wait=600).acquire())
    first = await old.next(frames.Q)
    _, _, position, now_us = first.options
    assert position == now_us
    await clock.jump(1)
    {
        "transfer": first.not_leading,
        "crash": first.session.end,
        "partition": list,
        "long wait": first.timeout,
    }[cause]()
    await run_pending()
    if cause == "long wait":
        new = old
    old.leader = new.address
    new.broadcast(frames.encode_leader(new.address))
    if cause in ("crash", "partition"):
        cancel = await new.next(frames.CANCEL)
        assert first.session.lost == (cause == "crash")
        await run_pending()
        assert new.quiet
        cancel.not_held()
    second = await new.next(frames.Q)
    assert second.ident != first.ident
    assert second.options[2] == position <= second.options[3] - 1_000_000
    second.grant(5)
    await release(new, await call)


async def test_plain_acquire_keeps_its_position_through_a_transfer(nodes, clock):
    old, new, broker = nodes
    call = asyncio.create_task(broker.acquire("key", 60, 30, 0))
    first = await old.next(frames.Q)
    await clock.jump(1)
    first.not_leading()
    new.broadcast(frames.encode_leader(new.address))
    second = await new.next(frames.Q)
    assert second.options[3] - second.options[2] >= 1_000_000
    second.grant(5)
    await release(new, await call)


async def test_new_leader_is_dialled_without_back_off(nodes, monkeypatch):
    old, new, broker = nodes
    monkeypatch.setattr(Backoff, "pause_s", lambda _: 3600)
    new.open_sessions[0].end()
    await soon(broker.connection_errors)
    old.broadcast(frames.encode_leader(new.address))
    await soon(lambda: new.connections == 2)


async def test_key_set_is_one_request_and_one_release(nodes):
    leader, _, broker = nodes
    call = asyncio.create_task(broker.lock_all(iter("bab")).acquire())
    request = await leader.next(frames.Q)
    assert request.options[:2] == ([b"b", b"a"], 0)
    request.grant(5)
    ticket = await call
    assert (ticket.keys, ticket.slot) == (("b", "a"), None)
    assert await release(leader, ticket) == b"b"


@pytest.mark.parametrize("keys", [["k{a}", "k{b}"], lambda a, b: [f"k{a}", f"k{b}"]])
async def test_key_set_decorator(nodes, keys):
    leader, _, broker = nodes
    leader.answer = lambda request: request.grant(5) if request.options else request.released()

    @broker.lock_all(keys)
    async def transfer(a, b):
        return leader.log[-1].options[0]

    assert [await transfer(1, 2), await transfer(1, b=1)] == [[b"k1", b"k2"], [b"k1"]]


@pytest.mark.parametrize("slot", [0, 2, 3, None])
async def test_permit_needs_a_slot_below_the_limit(nodes, slot):
    leader, _, broker = nodes
    call = asyncio.create_task(broker.semaphore("jobs", 3, wait=0).acquire())
    request = await leader.next(frames.Q)
    assert request.options[:2] == ([b"jobs"], 3)
    if slot is None:
        request.grant(5)
    else:
        request.session.send(frames.encode_permit(5, request.ident, slot, 0, b"jobs"))
    if slot in (0, 2):
        assert (await call).slot == slot
        assert await release(leader, await call) == b"jobs"
    else:
        with pytest.raises(Indeterminate):
            await call


@pytest.mark.parametrize(
    ("encode", "error"), [(frames.encode_conflict, LockConflict), (frames.encode_unsupported, Unsupported)]
)
async def test_refusal_is_not_retried(nodes, encode, error):
    leader, _, broker = nodes
    leader.answer = lambda request: request.session.send(encode(request.ident, request.key))
    with pytest.raises(error):
        await broker.semaphore("jobs", 3).acquire()
    assert len(leader.log) == 1


async def test_clock_is_sampled_on_connect_and_on_keep_alives(nodes, clock):
    _, follower, _ = nodes
    samples = follower.open_sessions[0].clock_samples
    await soon(lambda: len(samples) == 1)
    await clock.jump(3)
    follower.keep_alive()
    await soon(lambda: len(samples) == 2)
    assert samples[0] + 3_000_000 <= samples[1] <= clock.now_ns() // 1000
