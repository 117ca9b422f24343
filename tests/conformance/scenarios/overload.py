"""What a timeout costs, and how a broker behaves when more callers arrive than can be served."""

import asyncio
import math
from collections import Counter
from itertools import pairwise

from tests.conformance import wire
from tests.conformance.context import Broker, Context, now, scenario
from tests.conformance.scenarios.connections import DOUBT_S, serve
from tests.conformance.scenarios.contract import leader_and_broker, verdict
from tests.conformance.server import Request, Server
from tests.conformance.wire import ACQUIRE

SECTION = "overload"
WINDOW = 1024
"""The most unread acquires for each 10 ms of the round trip."""


def frames_of(server: Server) -> Counter[str]:
    return Counter(request.frame.opcode for request in server.log)


def time_out(request: Request) -> None:
    """Answer as a leader on which only the keys that begin with `free` are free."""
    if request.frame.opcode == "I":
        request.state(3, wire.holder(5))
    elif request.frame.opcode not in ACQUIRE:
        request.answer("X" if request.frame.opcode == "X" else "R")
    elif request.frame.key.startswith(b"free"):
        request.grant(9)
    else:
        request.answer("T")


def keep_waiting(request: Request) -> None:
    """Like `time_out`, but leave the requests for held keys in their queues."""
    if request.frame.opcode not in ACQUIRE or request.frame.key.startswith(b"free"):
        time_out(request)


def catch_up(server: Server, unanswered: list[Request]) -> None:
    server.answers = time_out
    for request in unanswered:
        time_out(request)


async def nearby_leader(ctx: Context) -> tuple[Server, Broker, int]:
    """Also return the largest window that the handshake allows. A busy machine makes a leader look distant."""
    driver, found = await ctx.own_driver(), []
    for _ in range(10):
        server = await ctx.server(scripts_inspections=True)
        broker = await ctx.ready_broker(server, driver=driver)
        handshake_s = max(each.hello_at - each.connected_at for each in server.sessions)
        found.append((server, broker, WINDOW * math.ceil(handshake_s / 0.01)))
        if handshake_s < 0.01:
            break
    return min(found, key=lambda each: each[2])


# --- The leader's refusal


@scenario(SECTION)
async def a_full_queue_is_a_timeout_and_costs_one_request(ctx: Context) -> None:
    server, broker = await leader_and_broker(ctx, scripts_inspections=True)
    for start in (broker.lock, broker.acquire):
        call = start("seat", wait=30)
        request = await server.next(ACQUIRE)
        assert request.session.reads_queue_full
        assert request.frame.age_s == 0, "the leader would take it for a returning waiter"
        request.answer("F")
        error = await call.failure()
        assert (error.kind, error.unavailable) == ("timeout", False)
        assert "queue" in error.message
    await server.expect_silence(0.3)
    assert len(server.sessions) == 2


@scenario(SECTION, alone=True)
async def a_stalled_key_makes_the_library_refuse_nobody(ctx: Context) -> None:
    server, broker = await leader_and_broker(ctx, scripts_inspections=True)
    first = broker.lock("prices", shared=True, wait=6)
    request = await server.next(ACQUIRE)
    await asyncio.sleep(3.1)
    server.answers = keep_waiting
    readers = [broker.lock("prices", shared=True, wait=6) for _ in range(800)]
    await server.until(lambda: len(server.log) > 800, "the readers")
    request.grant(7, waited_ms=3050)
    await first.ticket()
    readers += [broker.lock("prices", shared=True, wait=6) for _ in range(100)]
    catch_up(server, [each for each in server.log[1:] if each.frame.opcode == "W"])
    assert {await verdict(reader) for reader in readers} == {("timeout", False)}
    assert frames_of(server)["W"] == 901


# --- Timeouts


@scenario(SECTION)
async def the_leader_ends_an_exact_wait_without_a_check_or_a_cancel(ctx: Context) -> None:
    server, broker = await leader_and_broker(ctx, scripts_inspections=True)
    began, lock = now(), broker.lock("key", wait=1.5)
    sent = await server.next(ACQUIRE)
    wait_ms = sent.frame.wait_ms
    assert 1500 - (sent.at - began) * 1000 <= wait_ms <= 1500
    assert sent.frame.wait == -(-wait_ms // 1000)
    # Nothing answers, so the first thing that the client sends is its cancel, after the leader's time is up.
    cancel = await server.next("C")
    assert cancel.at - began > 1.99
    assert await verdict(lock) == ("timeout", True)
    cancel.answer("N")


@scenario(SECTION)
async def timeouts_share_their_inspections(ctx: Context) -> None:
    server, broker = await leader_and_broker(ctx, scripts_inspections=True)
    locks = [broker.lock("key", wait=30.5) for _ in range(100)]
    requests = [await server.next(ACQUIRE) for _ in locks]
    began = now()
    catch_up(server, requests)
    assert {await verdict(lock) for lock in locks} == {("timeout", False)}
    await server.until(lambda: frames_of(server)["I"] > 0, "an inspection")
    sent = frames_of(server)
    assert sent.pop("I") <= 1 + (now() - began) / 0.5
    assert sent == {"W": 100}


@scenario(SECTION)
async def a_timeout_never_names_a_holder_from_before_its_call(ctx: Context) -> None:
    server, broker = await leader_and_broker(ctx, scripts_inspections=True)
    for number in range(8):
        lock = broker.lock("key", wait=0)
        (await server.next(ACQUIRE)).answer("T")
        (await server.next("I")).state(number + 1, wire.holder(number + 1, name=f"worker-{number}"))
        assert "worker-" not in (await lock.failure()).message.replace(f"worker-{number}", "")


@scenario(SECTION)
async def timeouts_of_different_keys_each_get_an_inspection(ctx: Context) -> None:
    server, broker = await leader_and_broker(ctx, scripts_inspections=True)
    locks = [broker.lock(f"shard/{number}", wait=30) for number in range(100)]
    for request in [await server.next(ACQUIRE) for _ in locks]:
        request.answer("T")
    assert len({(await server.next("I")).frame.key for _ in locks}) == 100
    assert {await verdict(lock) for lock in locks} == {("timeout", False)}


@scenario("bounded-waits")
async def a_distant_leaders_timeout_is_no_outage(ctx: Context) -> None:
    server, broker = await leader_and_broker(ctx, scripts_inspections=True, round_trip_s=0.7)
    lock = broker.lock("key", wait=1)
    request = await server.next(ACQUIRE)
    await asyncio.sleep(request.at + 0.9 - now())
    catch_up(server, [request])
    assert await verdict(lock) == ("timeout", False)
    assert not frames_of(server)["C"]


@scenario("bounded-waits")
async def a_wait_that_ends_during_a_planned_leader_change_is_no_outage(ctx: Context) -> None:
    old = await ctx.server(scripts_inspections=True)
    successor = await ctx.server(scripts_inspections=True, leader=old.address, answers=time_out)
    broker = await ctx.ready_broker(old, successor)
    calls = (broker.lock("key", wait=1), broker.acquire("key", wait=1))
    requests = [await old.next(ACQUIRE) for _ in calls]
    await asyncio.sleep(requests[0].at + 0.8 - now())
    for request in requests:
        request.answer("V")
    await asyncio.sleep(requests[0].at + 1.05 - now())
    for server in (old, successor):
        server.name_leader(successor.address)
    assert {await verdict(call) for call in calls} == {("timeout", False)}


@scenario("bounded-waits")
async def a_waiter_that_is_sent_back_at_its_deadline_times_out(ctx: Context) -> None:
    server, broker = await leader_and_broker(ctx, scripts_inspections=True)
    lock = broker.lock("key", wait=0.3)
    request = await server.next(ACQUIRE)
    await asyncio.sleep(request.at + 0.31 - now())
    server.answers = time_out
    request.answer("V")
    server.name_leader(server.address)
    assert await verdict(lock) == ("timeout", False)


@scenario("bounded-waits")
async def an_unanswered_request_is_never_busy(ctx: Context) -> None:
    server, broker = await leader_and_broker(ctx, scripts_inspections=True, answers=keep_waiting)
    ticket = await broker.lock("free").ticket()
    lock, acquire = broker.lock("key", wait=1), broker.acquire("key", wait=1)
    for _ in range(20):  # The leader serves others while the two replies become overdue.
        assert await ticket.extended()
        await asyncio.sleep(0.1)
    assert await lock.kind() == "timeout"
    assert await acquire.kind() == ("indeterminate" if ctx.library.has_acquire else "timeout")
    await server.until(lambda: frames_of(server)["C"] >= 2, "both cancels")


# --- Flow control


@scenario(SECTION, alone=True)
async def a_burst_delays_other_acquires_but_fails_none_and_lets_upkeep_pass(ctx: Context) -> None:
    server, broker, window = await nearby_leader(ctx)
    ticket = await ctx.held(server, broker, lease=120)
    unread: list[Request] = []
    server.answers = lambda request: (time_out if request.frame.opcode in "RX" else unread.append)(request)
    locks = [broker.lock("other", wait=200) for _ in range(window + 76)]
    await server.until(lambda: frames_of(server)["I"] > 0, "a probe")
    assert await ticket.extended()
    free, held, patient = (
        broker.lock(key, wait=wait) for key, wait in (("free", 0.4), ("held", 0.4), ("free/patient", 9999))
    )
    for _ in range(24):  # The two short waits run out in the backlog, while the leader serves.
        assert await ticket.extended()
        await asyncio.sleep(0.05)
    assert await ticket.released()
    # Each session has its own window, and an overdue extension makes the library open another.
    written = Counter(request.session for request in unread if request.frame.opcode == "W")
    assert 256 <= max(written.values()) <= window
    catch_up(server, unread)
    assert (await patient.ticket()).token == 9
    assert {await verdict(lock) for lock in locks} == {("timeout", False)}
    sent = {each.frame.key: each for each in server.log if each.frame.opcode == "W"}
    assert sent[b"free/patient"].frame.wait == 255, "the leader never refuses the longest wait"
    # A library rightly reports an outage after 500 ms without a reply, and a busy machine can stall this script.
    served = [each.at for each in server.log if each.frame.opcode in "RX"] + [sent[b"free/patient"].at]
    if max(later - earlier for earlier, later in pairwise(served)) < 0.4:
        assert (await free.ticket()).token == 9
        assert (await verdict(held), sent[b"held"].frame.wait) == (("timeout", False), 1)


@scenario(SECTION, alone=True)
async def the_window_grows_with_the_round_trip(ctx: Context) -> None:
    server = await ctx.server(scripts_inspections=True, round_trip_s=0.15)
    broker = await ctx.ready_broker(server, driver=await ctx.own_driver())
    locks = [broker.lock("key", wait=200) for _ in range(WINDOW + 200)]
    await server.until(lambda: frames_of(server)["W"] == len(locks), "the whole burst, before any reply")
    catch_up(server, server.log)
    assert {await verdict(lock) for lock in locks} == {("timeout", False)}


@scenario(SECTION)
async def a_reply_from_before_a_freeze_does_not_make_a_dead_connection_look_busy(ctx: Context) -> None:
    driver, server = await ctx.own_driver(), await ctx.server(scripts_inspections=True)
    broker = await ctx.ready_broker(server, driver=driver)
    served = broker.lock("served", wait=200, lease=120)
    request = await server.next(ACQUIRE)
    lost = broker.lock("lost", wait=3)
    await server.next(ACQUIRE)
    with driver.frozen():
        await asyncio.sleep(0.2)
        request.grant(5)
        await asyncio.sleep(DOUBT_S + 2)
    assert await verdict(lost) in {("timeout", True), ("indeterminate", True)}
    assert (await served.ticket()).token == 5
    server.answers = serve
