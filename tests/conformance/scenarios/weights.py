"""Several permits in one request: the option `c` of `W`, the reply `Y`, and weights in `S`."""

import asyncio

from tests.conformance import wire
from tests.conformance.context import Context, scenario
from tests.conformance.scenarios.arguments import assert_invalid


async def leader_and_broker(ctx: Context, **options: bool):
    server = await ctx.server(**options)
    return server, await ctx.ready_broker(server)


@scenario("client-library")
async def a_weight_is_an_option_between_the_wait_and_the_note(ctx: Context) -> None:
    server, broker = await leader_and_broker(ctx)

    async def tail(**options: object) -> bytes:
        lock = broker.lock("gpu", limit=16, **options)
        request = await server.next("W")
        request.answer("B")
        assert (await lock.kind(), request.frame.limit) == ("busy", 16)
        return request.frame.raw[wire.ID_HEADERS["W"] :].replace(b"w%d" % request.frame.wait_ms, b"w#")

    assert await tail(weight=12, wait=0) == b"gpu\rc12\n"
    assert await tail(weight=16, wait=4.5) == b"gpu\rw# c16\n"
    assert await tail(weight=3, wait=4.5, allow_other_limits=True, note="c2") in (
        b"gpu\ro w# c3 nc2\n",
        b"gpu\rw# o c3 nc2\n",
    )
    assert await tail(weight=1, wait=4.5) == await tail(wait=4.5) == b"gpu\rw#\n"


@scenario("client-library")
async def a_weighted_grant_has_its_slots_and_one_release(ctx: Context) -> None:
    server, broker = await leader_and_broker(ctx)
    for token, slots in enumerate(([0, 1, 5], [3, 63, 64, 130], [1, 9999], list(range(10_000))), 5):
        lock = broker.lock("gpu", limit=10_000, weight=len(slots))
        (await server.next("W")).grant_slots(token, *slots)
        ticket = await lock.ticket()
        assert (ticket.token, ticket.key, ticket.slot, ticket.slots) == (token, "gpu", slots[0], slots)
        release = ticket.begin("release")
        request = await server.next("R")
        assert request.frame.raw == wire.numbered("R", token, b"gpu")
        request.answer("R")
        assert (await release.answer())["released"]


@scenario("client-library")
async def a_plain_permit_has_one_slot_and_a_lock_has_none(ctx: Context) -> None:
    server, broker = await leader_and_broker(ctx)
    for options, slot, slots in (({"limit": 8}, 0, [0]), ({"limit": 8, "weight": 1}, 7, [7]), ({}, None, [])):
        lock = broker.lock(f"key-{slot}", **options)
        (await server.next("W")).grant(5 + (slot or len(options)), slot=slot)
        assert (await lock.ticket()).slots == slots


@scenario("client-library")
async def a_weighted_grant_may_arrive_in_pieces(ctx: Context) -> None:
    server, broker = await leader_and_broker(ctx, keeps_alive=False)
    lock = broker.lock("g" * 128, limit=10_000, weight=2)
    request = await server.next("W")
    # The token puts a newline and a space into the header.
    reply = wire.permits(0x0A20, request.frame.number, wire.mask([2, 9999]), 0, request.frame.key)
    for piece in (reply[:9], reply[9:150], reply[150:-1], reply[-1:]):
        request.session.send(piece)
        await asyncio.sleep(0.05)
    ticket = await lock.ticket()
    assert (ticket.token, ticket.slots) == (0x0A20, [2, 9999])


@scenario("client-library")
async def a_repeated_request_keeps_its_weight(ctx: Context) -> None:
    server, broker = await leader_and_broker(ctx)
    lock = broker.lock("gpu", limit=8, weight=2)
    (await server.next("W")).answer("V")
    server.name_leader(server.address)
    redirected = await server.next("W")
    redirected.session.end()
    (await server.next("C")).answer("N")
    repeat = await server.next("W")
    assert redirected.frame.options == repeat.frame.options == ("c2",)
    repeat.grant_slots(5, 2, 7)
    assert (await lock.ticket()).slots == [2, 7]


@scenario("client-library")
async def a_weighted_grant_that_crosses_its_cancel_is_released(ctx: Context) -> None:
    server, broker = await leader_and_broker(ctx)
    lock = broker.lock("gpu", limit=8, weight=2)
    request = await server.next("W")
    await lock.drop()
    (await server.next("C")).answer("N")
    request.grant_slots(5, 0, 1)
    assert (await server.next("R")).frame.raw == wire.numbered("R", 5, b"gpu")


@scenario("client-library")
async def a_grant_whose_slots_do_not_fit_the_request_closes_the_session(ctx: Context) -> None:
    three = {"limit": 8, "weight": 3}
    too_few, too_many, beyond_the_limit = wire.mask([0, 1]), wire.mask(range(4)), wire.mask([0, 1, 8])
    masks = (too_few, too_many, beyond_the_limit, "0", "", "7g", "-7", "0x7", "7 7")
    for options, mask in (*((three, each) for each in masks), ({"limit": 8}, "3"), ({}, "3")):
        server, broker = await leader_and_broker(ctx)
        lock = broker.lock("gpu", wait=0, **options)
        request = await server.next("W")
        request.session.send(wire.permits(5, request.frame.number, mask, 0, b"gpu"))
        assert await lock.kind() == "indeterminate", (options, mask)


@scenario("client-library")
async def a_single_permit_for_a_weighted_request_closes_the_session(ctx: Context) -> None:
    for slot in (0, None):
        server, broker = await leader_and_broker(ctx)
        lock = broker.lock("gpu", limit=8, weight=3, wait=0)
        (await server.next("W")).grant(5, slot=slot)
        assert await lock.kind() == "indeterminate", slot


@scenario("fields")
async def a_weight_of_0_or_above_the_limit_is_refused_before_sending(ctx: Context) -> None:
    server, broker = await leader_and_broker(ctx)
    for weight in (0, 9, 65_536 + 2):
        assert_invalid(await broker.lock("gpu", limit=8, weight=weight).failure(), "weight", "1")
    assert not server.log


@scenario("client-library")
async def an_unsupported_weight_names_the_command_that_finishes_the_upgrade(ctx: Context) -> None:
    server, broker = await leader_and_broker(ctx)
    lock = broker.lock("gpu", limit=8, weight=3)
    request = await server.next("W")
    assert request.frame.options == ("c3",)
    request.answer("U")
    error = await lock.failure()
    assert error.kind == "unsupported", error
    assert "weights need a finished upgrade to 2.0: upgrade every node, then run" in error.message, error
    assert "ticketing finish-upgrade" in error.message, error
    assert len(server.log) == 1


@scenario("inspection")
async def an_inspection_and_a_watch_report_weights(ctx: Context) -> None:
    server, broker = await leader_and_broker(ctx, scripts_inspections=True)
    holders = wire.holder(5, limit=8, slot="1 3 0"), wire.holder(6, limit=8, slot=0)
    for begin in (lambda: broker.begin("inspect", key="gpu"), await broker.watch("gpu")):
        call = begin()
        request = await server.next("I")
        assert (request.frame.reads_weights, request.frame.token) == (True, 0)
        request.state(3, *holders, in_use=4)
        state = await call.answer()
        assert [(each["slot"], each["weight"]) for each in state["holders"]] == [(1, 3), (0, 1)]
        assert state["in_use"] == 4


@scenario("inspection")
async def an_adopted_grant_has_all_its_slots(ctx: Context) -> None:
    server, broker = await leader_and_broker(ctx, scripts_inspections=True)
    for token, slots in ((5, [1, 4, 70]), (6, list(range(10_000)))):
        adoption = broker.adopt("gpu", token)
        request = await server.next("I")
        assert (request.frame.reads_weights, request.frame.token) == (True, token)
        field = f"{slots[0]} {len(slots)} {wire.mask(slots)}"
        request.state(3, wire.holder(token, limit=10_000, slot=field, lease=250), in_use=len(slots))
        (await server.next("X")).answer("X")
        ticket = await adoption.ticket()
        assert (ticket.slot, ticket.slots) == (slots[0], slots)


@scenario("inspection")
async def a_state_with_malformed_weights_closes_the_session(ctx: Context) -> None:
    for field in ("1 3", "1 x 0", "1 3 7g"):
        server, broker = await leader_and_broker(ctx, scripts_inspections=True)
        broker.begin("inspect", key="gpu")
        request = await server.next("I")
        request.state(3, wire.holder(5, limit=8, slot=field), in_use=3)
        await request.session.wait_closed()


@scenario("inspection")
async def a_weighted_grant_whose_slots_are_missing_is_not_adopted(ctx: Context) -> None:
    for mask in ("0", wire.mask([1, 4])):
        server, broker = await leader_and_broker(ctx, scripts_inspections=True)
        adoption = broker.adopt("gpu", 5)
        (await server.next("I")).state(3, wire.holder(5, limit=8, slot=f"1 3 {mask}"), in_use=3)
        await adoption.failure()
        assert "X" not in [request.frame.opcode for request in server.log]
