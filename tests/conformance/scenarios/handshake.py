"""The handshake: banner, response and first line."""

import asyncio
import contextlib
from collections.abc import AsyncIterator

from tests.conformance import wire
from tests.conformance.context import Broker, Context, now, scenario
from tests.conformance.library import Driver
from tests.conformance.scenarios.connections import DOUBT_S, serve
from tests.conformance.scenarios.frames import in_single_bytes
from tests.conformance.server import DOMAIN, Server, Session
from tests.conformance.wire import ACQUIRE


@scenario("client-wire-protocol")
async def the_response_is_the_digest_of_token_and_nonce(ctx: Context) -> None:
    for token in ("", "secret", "비밀 ☂"):
        server = await ctx.server(tokens=(token,))
        await ctx.ready_broker(server, token=token)
        for session in server.sessions:
            assert session.response == wire.digest(token, session.nonce)


@scenario("client-wire-protocol")
async def nothing_is_sent_before_the_banner(ctx: Context) -> None:
    server = await ctx.server(silent=True)
    broker = await ctx.broker(server)
    ready = broker.begin("wait_ready", timeout_ms=15_000)
    session = await server.session()
    await asyncio.sleep(0.5)
    assert not session.received
    assert not ready.done
    server.silent = False
    session.send(session.usual_banner())
    assert await ready.answer() == {"ready": True}


@scenario("client-wire-protocol")
async def no_frame_is_sent_before_the_first_line(ctx: Context) -> None:
    server = await ctx.server(holds_first_line=True)
    broker = await ctx.broker(server)
    acquire = broker.acquire()
    session = await server.session()
    await server.until(lambda: session.response is not None, "the response")
    await server.expect_silence(0.5)
    assert bytes(session.received) == session.response
    assert not await broker.ready(0)
    session.first_line()
    (await server.next(ACQUIRE)).answer("T")
    assert await acquire.kind() == "timeout"


@scenario("client-wire-protocol")
async def a_banner_of_another_protocol_is_refused(ctx: Context) -> None:
    for banner in (
        b"HTTP/1.1 400 Bad Request\r\n",
        b"SSH-2.0-OpenSSH_9.6\r\n",
        b"ticketing/1 0123456789abcdef\n",
    ):
        server = await ctx.server(banner=banner)
        broker = await ctx.broker(server)
        assert await broker.acquire().kind() == "protocol"
        assert await (await server.session()).wait_closed()
        assert not any(session.received for session in server.sessions)


@scenario("client-wire-protocol")
async def a_nonce_of_fewer_than_sixteen_characters_is_refused(ctx: Context) -> None:
    server = await ctx.server(banner=b"TICKETING/1+x+w+r+i+m+f+c+d=%s 0123456789abcde\n" % DOMAIN.encode())
    broker = await ctx.broker(server)
    assert await broker.acquire().kind() == "protocol"
    assert not any(session.received for session in server.sessions)


@scenario("client-wire-protocol")
async def a_nonce_of_sixteen_characters_is_answered(ctx: Context) -> None:
    nonce = "0123456789abcdef"
    server = await ctx.server(
        banner=lambda one: one.usual_banner().replace(one.nonce.encode(), nonce.encode())
    )
    broker = await ctx.broker(server, token="t")
    assert await broker.ready()
    assert (await server.opened())[0].response == wire.digest("t", nonce)


@scenario("client-wire-protocol")
async def an_overlong_banner_is_refused(ctx: Context) -> None:
    server = await ctx.server(banner=b"TICKETING/1 " + b"x" * 300)
    broker = await ctx.broker(server)
    assert await broker.acquire().kind() == "protocol"
    assert not any(session.received for session in server.sessions)


@scenario("client-wire-protocol")
async def unknown_banner_fields_are_ignored(ctx: Context) -> None:
    def banner(session: Session) -> bytes:
        return session.usual_banner().replace(b"TICKETING/1+x", b"TICKETING/2+y+z=1:2+x")

    server = await ctx.server(banner=banner)
    broker = await ctx.ready_broker(server)
    acquire = broker.acquire()
    (await server.next(ACQUIRE)).answer("B")
    assert await acquire.kind() == "busy"


@scenario("client-wire-protocol")
async def the_handshake_may_arrive_one_byte_at_a_time(ctx: Context) -> None:
    server = await ctx.server(silent=True, holds_first_line=True)
    broker = await ctx.broker(server)
    acquire = broker.acquire()
    session = await server.session()

    await in_single_bytes(session, session.usual_banner())
    await server.until(lambda: session.response is not None, "the response")
    await in_single_bytes(session, wire.text("L", server.address))
    (await server.next(ACQUIRE)).answer("B")
    assert await acquire.kind() == "busy"


@scenario("client-wire-protocol")
async def frames_right_after_the_first_line_are_processed(ctx: Context) -> None:
    server = await ctx.server(behind_first_line=wire.KEEP_ALIVE + wire.text("E", "shutting_down"))
    broker = await ctx.broker(server)
    await broker.ready(0)
    await server.until(lambda: not server.behind_first_line, "a first line")
    await server.until(lambda: any(session.ended.is_set() for session in server.sessions), "its end")
    await server.opened(2)
    acquire = broker.acquire()
    (await server.next(ACQUIRE)).answer("B")
    assert await acquire.kind() == "busy"


@scenario("client-library")
async def a_token_that_every_address_refuses_is_auth(ctx: Context) -> None:
    servers = [await ctx.server(tokens=("right",)) for _ in range(2)]
    broker = await ctx.broker(*servers, token="wrong")
    assert (await broker.begin("wait_ready", timeout_ms=15_000).failure()).kind == "auth"
    assert await broker.acquire().kind() == "auth"
    assert await broker.acquire(wait=0).kind() == "auth"
    assert not any(server.log for server in servers)


@scenario("client-library")
async def a_job_whose_token_was_withheld_learns_how_to_pass_it(ctx: Context) -> None:
    server = await ctx.server(tokens=("right",))
    driver = await ctx.own_driver(wrapper=("env", "TICKETING_WITHHELD=TICKETING_TOKEN"))
    for token in ("", "wrong"):
        error = await (await ctx.broker(server, token=token, driver=driver)).lock("key").failure()
        assert (error.kind, "--pass-token" in error.message) == ("auth", not token), error


@scenario("client-library")
async def a_token_that_most_addresses_refuse_is_auth(ctx: Context) -> None:
    servers = [await ctx.server(tokens=("right",)) for _ in range(2)]
    broker = await ctx.broker(await ctx.server(refuses_connections=True), *servers, token="wrong")
    assert (await broker.begin("wait_ready", timeout_ms=15_000).failure()).kind == "auth"
    assert await broker.acquire().kind() == "auth"


@scenario("client-library")
async def one_address_that_accepts_the_token_is_enough(ctx: Context) -> None:
    refusing = await ctx.server(tokens=("other",))
    accepting = await ctx.server(tokens=("this",))
    broker = await ctx.broker(refusing, accepting, token="this")
    assert await broker.ready()
    acquire = broker.acquire()
    (await accepting.next(ACQUIRE)).answer("B")
    assert await acquire.kind() == "busy"
    assert not refusing.log


@scenario("client-library")
async def a_broker_recovers_when_its_token_is_accepted_later(ctx: Context) -> None:
    server = await ctx.server(tokens=("new",))
    broker = await ctx.broker(server, token="old")
    assert await broker.acquire().kind() == "auth"
    server.tokens = ("new", "old")
    await server.opened(2)
    assert await broker.ready()


@scenario("client-library")
async def the_banner_times_out_after_three_seconds(ctx: Context) -> None:
    server = await ctx.server(silent=True)
    began = now()
    broker = await ctx.broker(server)
    await broker.ready(0)
    assert 2.9 < await (await server.session()).wait_closed() - began < 15


@scenario("client-library")
async def the_first_line_times_out_after_three_seconds(ctx: Context) -> None:
    server = await ctx.server(holds_first_line=True)
    began = now()
    broker = await ctx.broker(server)
    await broker.ready(0)
    session = await server.session()
    assert 2.9 < await session.wait_closed() - began < 15
    assert session.response is not None


@scenario("client-wire-protocol")
async def the_hello_carries_the_program_name_in_64_bytes(ctx: Context) -> None:
    server = await ctx.server()
    await ctx.ready_broker(server, name="shop-A")
    session = server.sessions[0]
    await server.until(lambda: bool(session.hello), "a hello")
    assert session.hello.startswith(b"Hshop-A")
    assert len(session.hello) <= 1 + 64 + 1
    long_server = await ctx.server()
    await ctx.ready_broker(long_server, name="긴" * 100)
    session = long_server.sessions[0]
    await server.until(lambda: bool(session.hello), "a hello")
    assert len(session.hello) <= 1 + 64 + 1
    assert session.hello[1:-1].decode()


@scenario("client-library")
async def an_old_node_is_refused_with_the_next_step(ctx: Context) -> None:
    def banner_of_1_10(session: Session) -> bytes:
        return session.usual_banner().replace(b"+f+c", b"+f", 1)

    for banner in (banner_of_1_10, b"TICKETING/1 0123456789abcdef\n"):
        server = await ctx.server(banner=banner)
        broker = await ctx.broker(server)
        for call in (broker.begin("wait_ready", timeout_ms=15_000), broker.lock("key")):
            error = await call.failure()
            assert error.kind == "unsupported", error
            assert "upgrade the cluster to 2.0 or later" in error.message, error
        assert not any(session.received for session in server.sessions)


@scenario("client-library")
async def only_the_trimmed_token_is_sent(ctx: Context) -> None:
    trimmed, exact = await ctx.server(tokens=("secret",)), await ctx.server(tokens=("secret ",))
    await ctx.ready_broker(trimmed, token="\ufeff secret\r\n")
    assert await (await ctx.broker(exact, token="secret ")).lock("key").kind() == "auth"


@contextlib.asynccontextmanager
async def frozen_before_the_first_line(
    server: Server, driver: Driver, seconds: float, *, cut: bool = True
) -> AsyncIterator[None]:
    """Freeze the client, and send its first lines. The block runs before it wakes."""

    def held() -> list[Session]:
        return [each for each in server.sessions if each.response is not None and not each.opened.is_set()]

    await server.until(lambda: len(held()) >= 2, "two responses")
    with driver.frozen():
        await asyncio.sleep(0.1)
        for session in held():
            session.first_line()
        if cut:
            server.cut()
        server.holds_first_line = not cut  # Only one kind of connection works: the old or the new.
        await asyncio.sleep(seconds - 0.1)
        yield


@scenario("dead-connections-and-frozen-processes")
async def a_first_line_that_waited_through_a_freeze_is_not_trusted(ctx: Context) -> None:
    driver, server = await ctx.own_driver(), await ctx.server(holds_first_line=True, answers=serve)
    broker = await ctx.broker(server, driver=driver)
    await broker.ready(0)
    async with frozen_before_the_first_line(server, driver, DOUBT_S + 1):
        lock = broker.lock("key", wait=0)
    assert await (await lock.ticket()).released()


@scenario("dead-connections-and-frozen-processes")
async def a_call_that_waited_through_a_freeze_needs_no_second_handshake(ctx: Context) -> None:
    driver, server = await ctx.own_driver(), await ctx.server(holds_first_line=True, answers=serve)
    server.keeps_alive = False  # A keep-alive would end any doubt.
    broker = await ctx.broker(server, driver=driver)
    lock = broker.lock("key", wait=DOUBT_S + 3)
    await broker.ready(0)
    async with frozen_before_the_first_line(server, driver, DOUBT_S + 0.5, cut=False):
        pass
    assert await (await lock.ticket()).released()


@scenario("dead-connections-and-frozen-processes")
async def a_call_survives_two_frozen_handshakes_in_a_row(ctx: Context) -> None:
    driver, server = await ctx.own_driver(), await ctx.server(holds_first_line=True, answers=serve)
    broker = await ctx.broker(server, driver=driver)
    await broker.ready(0)
    async with frozen_before_the_first_line(server, driver, DOUBT_S + 0.5):
        server.holds_first_line = True
        lock = broker.lock("key", wait=4 * DOUBT_S)
    async with frozen_before_the_first_line(server, driver, DOUBT_S + 0.5, cut=False):
        pass
    assert await (await lock.ticket()).released()


async def waiting_for_a_proof(
    ctx: Context, *waits_s: float
) -> tuple[Server, Driver, Broker, list[asyncio.Future[bool]]]:
    """Start waits for readiness, and freeze the handshake. Afterwards the server sends no keep-alive or first line."""
    driver, server = await ctx.own_driver(), await ctx.server(holds_first_line=True, answers=serve)
    server.keeps_alive = False
    broker = await ctx.broker(server, driver=driver)
    waits = [asyncio.ensure_future(broker.ready(each)) for each in waits_s]
    await asyncio.sleep(0)  # A task sends its call only when it first runs.
    await broker.ready(0)  # Calls start in order, so the waits have begun.
    async with frozen_before_the_first_line(server, driver, DOUBT_S + 0.5, cut=False):
        pass
    await asyncio.sleep(0.5)
    return server, driver, broker, waits


@scenario("dead-connections-and-frozen-processes")
async def a_long_wait_for_readiness_proves_a_frozen_handshake(ctx: Context) -> None:
    server, _, broker, (ready,) = await waiting_for_a_proof(ctx, 4 * DOUBT_S)
    await asyncio.sleep(0.5)
    assert not ready.done()
    server.broadcast(wire.KEEP_ALIVE)
    assert await ready
    assert await (await broker.lock("key", wait=0.1).ticket()).released()


@scenario("dead-connections-and-frozen-processes")
async def a_wait_for_readiness_does_not_fail_for_lack_of_a_proof(ctx: Context) -> None:
    _, driver, broker, waits = await waiting_for_a_proof(ctx, 2 * DOUBT_S + 1, 2 * DOUBT_S + 1)
    assert await broker.ready(0.05)
    with driver.frozen():
        await asyncio.sleep(DOUBT_S + 0.5)
    assert await asyncio.gather(*waits) == [True, True]


@scenario("dead-connections-and-frozen-processes")
async def a_wait_for_readiness_fails_if_the_search_finds_no_proof(ctx: Context) -> None:
    _, _, _, (ready,) = await waiting_for_a_proof(ctx, 3 * DOUBT_S)
    assert not await ready


@scenario("bounded-waits", alone=True)
async def a_stall_in_the_handshake_does_not_count_as_the_round_trip(ctx: Context) -> None:
    stall_s = 2.5
    driver, server = await ctx.own_driver(), await ctx.server(holds_first_line=True)
    broker = await ctx.broker(server, driver=driver)
    await broker.ready(0)
    async with frozen_before_the_first_line(server, driver, stall_s):
        pass
    assert await broker.ready()
    server.cut()
    began = now()
    assert await broker.lock("key", wait=0.1).kind() == "timeout"
    assert now() - began < stall_s
