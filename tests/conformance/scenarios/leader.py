"""Leader tracking (`L`, `V`, `M`, `E`), reconnection and back-off."""

import asyncio

from tests.conformance import wire
from tests.conformance.context import Context, now, scenario
from tests.conformance.scenarios.tls import tls_context
from tests.conformance.scenarios.waiting import UNREACHABLE
from tests.conformance.server import Request, Server, Session
from tests.conformance.wire import ACQUIRE

REASONS = (
    "auth_timeout",
    "bad_frame",
    "bad_key",
    "no_leader",
    "not_active",
    "shutting_down",
    "slow_consumer",
    "too_many_sessions",
)


@scenario("client-library")
async def one_address_has_two_connections_and_several_have_one_each(ctx: Context) -> None:
    alone = await ctx.server()
    await ctx.ready_broker(alone)
    several = [await ctx.server() for _ in range(3)]
    for server in several:
        server.leader = several[0].address
    await ctx.ready_broker(*several)
    await asyncio.sleep(0.3)
    assert len(alone.sessions) == 2
    assert [len(server.sessions) for server in several] == [1, 1, 1]


@scenario("client-library")
async def requests_follow_the_latest_leader_hint(ctx: Context) -> None:
    first, second = await ctx.two_nodes()
    broker = await ctx.ready_broker(first, second)
    for here, there in ((second, first), (first, second), (second, first)):
        there.name_leader(here.address)
        await broker.until_routed_to(here)
        acquire = broker.acquire()
        (await here.next(ACQUIRE)).answer("B")
        assert await acquire.kind() == "busy"
        assert not there.unread


@scenario("client-wire-protocol")
async def the_leader_is_identified_by_its_banner_address(ctx: Context) -> None:
    """The banner's `+n` must equal the hint byte for byte."""
    name = "node-1.example:5225"

    def banner(session: Session) -> bytes:
        return session.usual_banner().replace(session.server.address.encode(), name.encode())

    leading = await ctx.server(leader=name, banner=banner)
    other = await ctx.server(leader=name)
    broker = await ctx.ready_broker(leading, other)
    for _ in range(4):
        acquire = broker.acquire()
        (await leading.next(ACQUIRE)).answer("B")
        assert await acquire.kind() == "busy"
    assert not other.log


@scenario("client-library")
async def nodes_are_used_round_robin_while_the_leader_is_unknown(ctx: Context) -> None:
    servers = [await ctx.server(leader=None) for _ in range(3)]
    broker = await ctx.broker(*servers)
    assert not await broker.ready(0)
    for server in servers:
        await server.opened()
    acquires = [broker.acquire(f"key-{number}") for number in range(6)]
    for server in servers:
        for _ in range(2):
            (await server.next(ACQUIRE)).answer("B")
    for acquire in acquires:
        assert await acquire.kind() == "busy"


@scenario("client-library")
async def a_follower_gets_no_acquires(ctx: Context) -> None:
    server = await ctx.server(leader=UNREACHABLE)
    broker = await ctx.broker(server)
    acquire = broker.acquire(wait=60)
    await server.opened(2)
    await server.expect_silence(0.7)
    server.name_leader(server.address)
    (await server.next(ACQUIRE)).answer("B")
    assert await acquire.kind() == "busy"


@scenario("client-wire-protocol")
async def a_node_without_a_domain_gets_no_acquires(ctx: Context) -> None:
    server = await ctx.server(domain=None, leader=None)
    broker = await ctx.broker(server)
    acquire = broker.acquire(wait=60)
    await server.opened(2)
    await server.expect_silence(0.7)
    assert not acquire.done
    assert not await broker.ready(0)


@scenario("client-library")
async def not_leading_is_retried_under_a_new_owner_at_the_hinted_leader(ctx: Context) -> None:
    first, second = await ctx.two_nodes()
    broker = await ctx.ready_broker(first, second)
    began = now()
    acquire = broker.acquire(wait=20)
    sent = await first.next(ACQUIRE)
    sent.answer("V")
    await asyncio.sleep(1.2)
    assert not first.unread
    assert not second.unread
    second.name_leader(second.address)
    again = await second.next(ACQUIRE)
    assert again.frame.number != sent.frame.number
    assert again.frame.number & wire.TOP_BIT
    assert again.frame.key == sent.frame.key
    assert 20 - (again.at - began) <= again.frame.wait <= 19
    again.grant(9)
    assert (await acquire.ticket()).token == 9
    assert len(first.open_sessions) == 1  # `V` does not close the session.


@scenario("client-library")
async def a_retry_after_not_leading_waits_for_a_leader_hint(ctx: Context) -> None:
    first = await ctx.server()
    second = await ctx.server(leader=None)
    broker = await ctx.ready_broker(first, second)
    acquire = broker.acquire(wait=60)
    (await first.next(ACQUIRE)).answer("V")
    await second.expect_silence(0.7)
    assert not acquire.done
    second.name_leader(second.address)
    (await second.next(ACQUIRE)).answer("B")
    assert await acquire.kind() == "busy"


@scenario("client-library")
async def repeated_not_leading_replies_back_off(ctx: Context) -> None:
    def refuse(request: Request) -> None:
        # A library cancels the request that is still unanswered when its wait ends.
        request.answer("N" if request.frame.opcode == "C" else "V")
        request.session.send(wire.text("L", server.address))

    server = await ctx.server(answers=refuse)
    broker = await ctx.ready_broker(server)
    began = now()
    acquire = broker.acquire(wait=3)
    assert await acquire.kind() == "timeout"
    assert 2.8 < now() - began < 15
    acquires = [request.frame for request in server.log if request.frame.opcode in ACQUIRE]
    owners = [frame.number for frame in acquires]
    assert len(set(owners)) == len(owners)
    # Delays of 0, 10, 20, 40, 80, 160, then 200 ms allow about 20 requests. Quarter-length delays allow 70.
    assert 4 <= len(owners) <= 70, len(owners)
    waits = [frame.wait for frame in acquires]
    assert waits == sorted(waits, reverse=True)


@scenario("client-wire-protocol")
async def moved_closes_the_session_without_resending_acquires(ctx: Context) -> None:
    first, second = await ctx.two_nodes()
    broker = await ctx.ready_broker(first, second)
    acquire = broker.attempt()
    sent = await first.next(ACQUIRE)
    # A try-lock waits 1 s for its cancel. Soon after that the client redials, so both nodes must name the new leader.
    first.leader = second.leader = second.address
    sent.session.send(wire.text("M", second.address))
    assert await acquire.kind() == "indeterminate"
    await sent.session.wait_closed()
    # The client now uses the hinted node, first to cancel the lost acquire.
    cancel = await second.next("C")
    assert cancel.frame.raw == wire.numbered("C", sent.frame.number, b"key")
    cancel.answer("N")
    acquire = broker.acquire()
    (await second.next(ACQUIRE)).answer("B")
    assert await acquire.kind() == "busy"


@scenario("client-library")
async def every_error_reply_closes_the_session(ctx: Context) -> None:
    async def reason(word: str) -> None:
        server = await ctx.server()
        broker = await ctx.ready_broker(server)
        acquire = broker.attempt()
        sent = await server.next(ACQUIRE)
        sent.session.send(wire.text("E", word))
        assert await acquire.kind() == "indeterminate", word
        await sent.session.wait_closed()
        assert not any(frame.opcode in ACQUIRE for frame in server.unread), word

    await asyncio.gather(*map(reason, REASONS))


@scenario("client-library")
async def an_unconfigured_remote_leader_is_not_dialled_without_tls(ctx: Context) -> None:
    other = await ctx.server()
    server = await ctx.server(leader=other.remote_address)
    broker = await ctx.broker(server)
    assert not await broker.ready(1)
    assert not other.sessions


@scenario("client-library")
async def an_unconfigured_leader_is_dialled_over_verified_tls(ctx: Context) -> None:
    issuer = ctx.ca()
    leader = await ctx.server(tls=tls_context(issuer))
    server = await ctx.server(leader=leader.address, tls=tls_context(issuer, "0.0.0.0"))
    broker = await ctx.broker(addrs=[server.remote_address], tls=str(issuer.ca))
    assert await broker.ready()
    acquire = broker.acquire()
    (await leader.next(ACQUIRE)).answer("B")
    assert await acquire.kind() == "busy"


@scenario("client-library")
async def an_unconfigured_remote_leader_is_not_dialled_over_unverified_tls(ctx: Context) -> None:
    issuer = ctx.ca()
    leader = await ctx.server(tls=tls_context(issuer))
    server = await ctx.server(tls=tls_context(issuer), leader=leader.remote_address)
    broker = await ctx.broker(server, tls="insecure-skip-verify")
    assert not await broker.ready(1)
    assert not leader.sessions


@scenario("client-library", alone=True)
async def at_most_eight_unconfigured_addresses_stay_connected(ctx: Context) -> None:
    issuer = ctx.ca()
    unconfigured = [await ctx.server(tls=tls_context(issuer), leader=None) for _ in range(12)]
    server = await ctx.server(tls=tls_context(issuer))
    broker = await ctx.ready_broker(server, tls=str(issuer.ca))
    for node in unconfigured:
        server.open_sessions[0].send(wire.text("L", node.address))
        await node.opened()

    def dialled() -> int:
        return sum(not session.ended.is_set() for node in unconfigured for session in node.sessions)

    await server.until(lambda: dialled() <= 8, "eight connections at most")
    # The client evicts the oldest addresses, because the newest hint names the leader.
    assert unconfigured[-1].open_sessions
    server.name_leader(server.address)
    assert await broker.ready()


@scenario("client-library")
async def a_broken_connection_is_redialled(ctx: Context) -> None:
    server = await ctx.server()
    broker = await ctx.ready_broker(server)
    for session in server.open_sessions:
        session.end()
        await session.wait_closed()
    await server.opened(2)
    acquire = broker.acquire()
    (await server.next(ACQUIRE)).answer("B")
    assert await acquire.kind() == "busy"


@scenario("client-library")
async def the_second_session_takes_over_at_once(ctx: Context) -> None:
    server = await ctx.server()
    broker = await ctx.ready_broker(server)
    ticket = await ctx.held(server, broker)
    server.refuses_connections = True
    server.log[0].session.end()
    await server.log[0].session.wait_closed()
    release = ticket.begin("release")
    (await server.next("R")).answer("R")
    assert await release.answer() == {"released": True}


@scenario("client-library")
async def reconnects_back_off_after_failures_and_short_sessions(ctx: Context) -> None:
    async def dialled(server: Server) -> int:
        broker = await ctx.broker(server)
        assert not await broker.ready(0)
        await server.session()
        await asyncio.sleep(4)
        return len(server.sessions)

    def end(server: Server) -> None:
        for session in server.open_sessions:
            session.end()

    async def ending(server: Server) -> None:
        while True:
            await asyncio.sleep(0.01)
            end(server)

    refusing = await ctx.server(refuses_connections=True)
    short = await ctx.server(leader=None)
    task = asyncio.create_task(ending(short))
    counts = await asyncio.gather(dialled(refusing), dialled(short))
    task.cancel()
    # Two connections each dial at 0, 0.1, 0.3, 0.7, 1.5 and 3.1 s, or up to 7 times with jitter.
    assert all(4 <= count <= 20 for count in counts), counts


@scenario("sessions")
async def every_acquire_completes_through_leader_changes(ctx: Context) -> None:
    first, second = await ctx.two_nodes()
    leading = [first]
    tokens = iter(range(1, 10_000))

    def answers(server: Server) -> None:
        def on(request: Request) -> None:
            if request.frame.opcode not in ACQUIRE:
                request.answer("R")
            elif server is leading[0]:
                request.grant(next(tokens))
            else:
                request.answer("V")
                request.session.send(wire.text("L", leading[0].address))

        server.answers = on

    answers(first)
    answers(second)
    broker = await ctx.ready_broker(first, second)
    granted: list[int] = []

    async def caller(number: int) -> None:
        for _ in range(10):
            ticket = await broker.ticket(f"key-{number}", wait=30)
            granted.append(ticket.token)
            assert await ticket.released()

    async def changes() -> None:
        for _ in range(15):
            await asyncio.sleep(0.02)
            leading[0] = second if leading[0] is first else first

    await asyncio.gather(changes(), *map(caller, range(10)))
    assert len(granted) == len(set(granted)) == 100
