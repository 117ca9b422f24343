"""`FakeTicket` stands in for a ticket without a node."""

import asyncio
import sqlite3
from contextlib import closing
from unittest.mock import create_autospec

import pytest

from ticketing import FakeTicket, LeaseLost, LockTimeout, Ticket, TicketBroker, TicketError
from ticketing.fencing import StaleTokenError, advance_marks, create_marks

LOSS = r"the lease of 'a' \(token 7\) was lost inside the block"


def test_it_replaces_every_public_member():
    members = {name for name in vars(Ticket) if not name.startswith("_")}
    assert members - set(vars(FakeTicket)) == {"domain", "token"}


def test_a_block_releases_it():
    with FakeTicket("a", "b", token=7) as ticket:
        assert (ticket.key, ticket.keys, ticket.token, bool(ticket.lost)) == ("a", ("a", "b"), 7, False)
        assert ticket.extend_sync(60)
        assert (ticket.conservative_remaining(), ticket.released) == (60, False)
    ticket.lose()
    assert (ticket.conservative_remaining(), ticket.released, ticket.lost.wait_sync()) == (0, True, False)
    with pytest.raises(TicketError, match="the ticket is released"):
        ticket.extend_sync()


async def test_losing_it_wakes_a_waiter():
    ticket = FakeTicket()
    asyncio.get_running_loop().call_soon(ticket.lose)
    assert await ticket.lost
    assert not await ticket.extend()
    assert not await ticket.release()


async def test_its_block_raises_after_a_loss():
    with pytest.raises(LeaseLost, match=LOSS), FakeTicket("a", token=7) as ticket:
        ticket.lose()
    assert ticket.released

    with pytest.raises(LeaseLost, match=LOSS):
        async with FakeTicket("a", token=7) as ticket:
            ticket.lose()
    assert ticket.released


def test_a_loss_is_a_note_on_the_blocks_own_error():
    ticket = FakeTicket("a", token=7)
    ticket.lose()
    with pytest.raises(KeyError, match=LOSS), ticket:
        raise KeyError("seat")


def test_fencing_accepts_it():
    with closing(sqlite3.connect(":memory:")) as db:
        create_marks(db)
        advance_marks(db, FakeTicket("pool", token=2, slot=1))
        with pytest.raises(StaleTokenError, match="pool 1"):
            advance_marks(db, FakeTicket("pool", token=1, slot=1))


def test_a_mocked_broker_can_return_one_or_raise_an_error():
    broker = create_autospec(TicketBroker, instance=True)
    broker.lock.return_value = FakeTicket("report", token=7)
    with broker.lock("report") as ticket:
        assert ticket.token == 7
    assert ticket.released

    broker.lock.side_effect = LockTimeout("the key is held")
    with pytest.raises(LockTimeout, match="the key is held"):
        broker.lock("report")


def test_it_has_one_slot_several_or_none():
    tickets = FakeTicket(slot=0), FakeTicket(slots=[5, 1]), FakeTicket()
    assert [(each.slot, each.slots) for each in tickets] == [(0, (0,)), (1, (1, 5)), (None, ())]
    with pytest.raises(ValueError, match="slots: cannot be combined with slot"):
        FakeTicket(slot=1, slots=[1, 5])
