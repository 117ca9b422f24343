"""What the conformance scenarios leave out: blocking forms, `since`, closing, and the fields of the results."""

import asyncio
import pickle
from unittest import mock

import pytest

from tests.support.client_steps import dispatcher_of
from ticketing import BrokerClosed, Holder, InvalidInputError, LockTimeout, NotConnected, TicketBroker
from ticketing.common.units import MS
from ticketing.protocol import frames
from ticketing.protocol.inspection import HolderInfo, KeyInfo, format_state

HOLDER = HolderInfo(5, 1500, 20_000, 30, 0, 0, "job\u202e", "note", ())


def answer(request):
    if request.opcode == frames.INSPECT:
        version = 3 if request.wait == frames.AT_ONCE else request.wait + 1
        state = format_state(KeyInfo(request.key, version, 2, 0, b"", (HOLDER,)))
        request.session.send(frames.encode_state(request.ident, state))
    else:
        {frames.EXTEND: request.extended, frames.RELEASE: request.released}.get(
            request.opcode, request.timeout
        )()


def test_blocking_forms(threaded, monkeypatch):
    monkeypatch.setattr("ticketing.client.calls.inspection.EXPLAIN_S", 10)
    threaded.server.scripts_inspections, threaded.server.answer = True, answer
    with TicketBroker([threaded.address]) as broker:
        state = broker.inspect_sync("key")
        assert state.holders == (Holder(5, "job\u202e", "note", 1.5, 20.0, 30, ("key",), False, None, None),)
        watch = broker.watch_sync("key", since=7)
        assert [next(watch).version, next(watch).version] == [8, 9]
        with pytest.raises(
            LockTimeout, match=r"held by job\\u202e \(token 5, note 'note'\) and 1 more"
        ) as caught:
            broker.acquire_sync("key", 0, 30, 0)
        assert pickle.loads(pickle.dumps(caught.value)).state == state
        with broker.adopt_sync("key", 5, lease=60) as ticket, broker.lock("key", reentrant=True) as inner:
            assert inner is ticket
            assert 30 < ticket.conservative_remaining() < 60
        assert threaded.server.log[-1].opcode == frames.RELEASE
        with pytest.raises(InvalidInputError, match="since"):
            next(broker.watch_sync("key", since=-1))


async def test_timeout_names_the_holder_from_far_away(new_server, new_broker, clock):
    server = await new_server(scripts_inspections=True)
    broker = new_broker(server)
    call = asyncio.ensure_future(broker.acquire("key", 0, 30, 0))
    request = await server.next()
    dispatcher_of(broker).pool.leader_session.round_trip_ns = 300 * MS
    await clock.jump(0.3)
    answer(request)
    request = await server.next(frames.INSPECT)
    await clock.jump(0.3)
    answer(request)
    with pytest.raises(LockTimeout, match="held by job"):
        await call


async def test_inspection_gives_up_but_a_watch_lasts_until_the_broker_closes(new_server, new_broker, clock):
    server = await new_server(scripts_inspections=True)
    broker = new_broker(server)
    inspection, watch = (
        asyncio.create_task(broker.inspect("key")),
        asyncio.ensure_future(anext(broker.watch("key"))),
    )
    await server.next(), await server.next()
    await clock.advance(16, server)
    with pytest.raises(NotConnected):
        await inspection
    await server.next(frames.INSPECT)
    await broker.aclose()
    with pytest.raises(BrokerClosed):
        await watch


async def test_inspections_of_one_iteration_share_a_write(new_server, new_broker, monkeypatch):
    broker = new_broker(await new_server(scripts_inspections=True, answer=answer))
    await broker.inspect("key")
    transport = dispatcher_of(broker).pool.leader_session._transport
    monkeypatch.setattr(transport, "write", write := mock.Mock(wraps=transport.write))
    keys = [f"key-{number}" for number in range(20)]
    assert [state.key for state in await asyncio.gather(*map(broker.inspect, keys))] == keys
    assert [call.args[0].count(b"key-") for call in write.call_args_list] == [1, 19]
