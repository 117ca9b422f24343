"""Inspect, watch, notes, adopt, and the holder in a timeout: the `I` request and its replies."""

from tests.conformance import wire
from tests.conformance.context import Context, scenario


async def leader_and_broker(ctx: Context):
    server = await ctx.server(scripts_inspections=True)
    return server, await ctx.ready_broker(server)


def holder_tokens(state) -> list[int]:
    return [int(holder["token"]) for holder in state["holders"]]


@scenario("client-library")
async def an_inspection_is_repeated_until_a_leader_answers(ctx: Context) -> None:
    server, broker = await leader_and_broker(ctx)
    call = broker.begin("inspect", key="pool")
    request = await server.next("I")
    assert (request.frame.key, request.frame.version, request.frame.token) == (b"pool", wire.AT_ONCE, 0)
    request.answer("V")
    server.name_leader(server.address)
    (await server.next("I")).session.end()
    (await server.next("I")).state(3, wire.holder(5, note="é x", limit=4, slot=2), waiting=7)
    holder = {"token": "5", "name": "job host 7", "note": "é x", "shared": False, "slot": 2, "weight": 1}
    expected = {"holders": [holder], "in_use": 1, "waiting": 7, "blocked_by": None}
    state = await call.answer()
    assert {name: state[name] for name in expected} == expected


@scenario("client-library")
async def a_refused_inspection_fails_and_a_malformed_state_closes_the_session(ctx: Context) -> None:
    server, broker = await leader_and_broker(ctx)
    for reply, kind in (("D", "denied"), ("B", "busy")):
        call = broker.begin("inspect", key="key")
        (await server.next("I")).answer(reply)
        assert (await call.failure()).kind == kind
    assert len(server.sessions) == 2
    broker.begin("inspect", key="key")
    request = await server.next("I")
    request.session.send(wire.numbered("S", request.frame.number, b"key\r1"))
    await request.session.wait_closed()


@scenario("client-library")
async def a_watch_yields_only_changes(ctx: Context) -> None:
    server, broker = await leader_and_broker(ctx)
    next_state = await broker.watch("key")
    call = next_state()
    (await server.next("I")).state(3, wire.holder(5))
    assert holder_tokens(await call.answer()) == [5]
    call = next_state()
    (await server.next("I")).state(3, wire.holder(5), waiting=1)
    (await server.next("I")).answer("B")
    request = await server.next("I")
    assert request.frame.version == 3
    request.state(4)
    assert holder_tokens(await call.answer()) == []


@scenario("client-library")
async def a_watch_follows_the_leader(ctx: Context) -> None:
    old = await ctx.server(scripts_inspections=True)
    successor = await ctx.server(leader=old.address, scripts_inspections=True)
    next_state = await (await ctx.ready_broker(old, successor)).watch("key")
    call = next_state()
    (await old.next("I")).state(3, wire.holder(5))
    await call.answer()
    call = next_state()
    stale = await old.next("I")
    successor.name_leader(successor.address)
    request = await successor.next("I", within_s=8)  # before the poll itself times out
    assert request.frame.version == 3
    stale.answer("V")
    request.state(4, wire.holder(6))
    assert holder_tokens(await call.answer()) == [6]
    assert len(old.sessions) == 1


@scenario("client-library")
async def a_note_is_the_last_option_and_is_checked_before_sending(ctx: Context) -> None:
    server, broker = await leader_and_broker(ctx)
    for note in ("a\nb", "é" * 129):
        assert await broker.lock("key", note=note).kind() == "invalid_input"
    assert not server.log
    broker.lock("pool", limit=2, allow_other_limits=True, note="10.0.3.7 é")
    frame = (await server.next("W")).frame
    assert (frame.options[0], frame.raw.endswith(" n10.0.3.7 é\n".encode())) == ("o", True)


@scenario("client-library")
async def an_adopted_grant_is_extended_and_released(ctx: Context) -> None:
    server, broker = await leader_and_broker(ctx)
    adoption = broker.adopt("a", 5)
    request = await server.next("I")
    assert request.frame.token == 5
    request.state(3, wire.holder(5, lease=12, keys="a b"))
    extension = await server.next("X")
    assert (extension.frame.number, extension.frame.lease) == (5, 12)
    extension.answer("X")
    ticket = await adoption.ticket()
    assert (ticket.token, ticket.keys, ticket.shared) == (5, ["a", "b"], False)
    assert 0 < await ticket.remaining() <= 12
    await server.next("X")
    server.answers = lambda request: request.answer(request.frame.opcode)
    assert await ticket.released()


@scenario("client-library")
async def adopting_a_grant_that_has_ended_is_lease_lost(ctx: Context) -> None:
    server, broker = await leader_and_broker(ctx)
    adoption = broker.adopt("key", 5)
    (await server.next("I")).state(3)
    assert await adoption.kind() == "lease_lost"
    adoption = broker.adopt("key", 5)
    (await server.next("I")).state(3, wire.holder(5))
    (await server.next("X")).answer("N")
    assert await adoption.kind() == "lease_lost"


@scenario("client-library")
async def a_timeout_names_the_holder_or_the_blocking_key_but_does_not_wait_for_them(ctx: Context) -> None:
    server, broker = await leader_and_broker(ctx)

    def answer(request) -> None:
        if request.frame.opcode != "I":
            request.answer("T")
        elif request.frame.key == b"held":
            request.state(3, wire.holder(5))
        elif request.frame.key != b"silent":
            request.state(3, blocked_by="other" if request.frame.key == b"reserved" else "")

    async def names(words: str, *keys: str) -> bool:
        """A busy machine can miss the lookup's short deadline."""
        return any([words in (await broker.lock(*keys, wait=0).failure()).message for _ in range(10)])

    server.answers = answer
    assert await names("job host 7", "held")
    assert await names("job host 7", "free", "held")
    assert await names("other", "reserved")
    assert await broker.lock("silent", wait=0).kind() == "timeout"
