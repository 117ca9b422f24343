"""Readers, mixed limits and nested requests: the options of `W`."""

from tests.conformance import wire
from tests.conformance.context import Context, scenario

SHARED = 65_535


async def leader_and_broker(ctx: Context):
    server = await ctx.server()
    return server, await ctx.ready_broker(server)


@scenario("client-library")
async def a_reader_has_no_slot_and_is_released_by_key(ctx: Context) -> None:
    server, broker = await leader_and_broker(ctx)
    lock = broker.lock("page", shared=True)
    request = await server.next("W")
    assert (request.frame.limit, request.frame.options) == (SHARED, ())
    request.grant(5)
    ticket = await lock.ticket()
    assert (ticket.shared, ticket.slot) == (True, None)
    ticket.begin("release")
    release = (await server.next("R")).frame
    assert (release.number, release.key) == (5, b"page")
    broker.lock("page", shared=True)
    request = await server.next("W")
    request.grant(6, slot=0)
    await request.session.wait_closed()


@scenario("client-library")
async def a_conflict_names_the_limit_in_use(ctx: Context) -> None:
    server, broker = await leader_and_broker(ctx)
    for allow, in_use, words in ((False, 3, "limit 3"), (True, 0, "lock")):
        lock = broker.lock("pool", limit=5, allow_other_limits=allow)
        request = await server.next("W")
        assert request.frame.options == (("o",) if allow else ())
        request.session.send(wire.conflict_limit(request.frame.number, in_use, b"pool"))
        error = await lock.failure()
        assert (error.kind, words in error.message) == ("conflict", True), error


@scenario("client-library")
async def a_nested_lock_names_what_its_caller_holds(ctx: Context) -> None:
    server, broker = await leader_and_broker(ctx)
    lock = broker.lock("order")
    (await server.next("W")).grant(5)
    outer = await lock.ticket()
    stranger = broker.lock("stock")
    request = await server.next("W")
    assert not request.frame.options
    request.answer("B")
    assert await stranger.kind() == "busy"
    nested = broker.lock("stock", inside=outer.number)
    request = await server.next("W")
    request.answer("V")
    server.name_leader(server.address)
    repeat = await server.next("W")
    assert request.frame.options == repeat.frame.options == ("h5",)
    repeat.answer("B")
    assert await nested.kind() == "busy"


@scenario("client-library")
async def a_reader_that_asks_to_write_is_told_why_it_times_out(ctx: Context) -> None:
    server, broker = await leader_and_broker(ctx)
    lock = broker.lock("page", shared=True)
    (await server.next("W")).grant(5)
    writer = broker.lock("page", wait=0, inside=(await lock.ticket()).number)
    (await server.next("W")).answer("T")
    error = await writer.failure()
    assert (error.kind, "already holds" in error.message) == ("timeout", True), error
