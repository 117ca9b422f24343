"""Integers and flags of other libraries, such as NumPy's, are as good as Python's own."""

import pytest
lazy import numpy as np

from ticketing import FakeTicket, InvalidInputError, TicketBroker
from ticketing.client.options import arguments

pytestmark = pytest.mark.framework


@pytest.fixture
def broker(threaded):
    with TicketBroker([threaded.address], direct_connections=np.int8(1)) as broker:
        yield broker


def options_of(lock):
    return [
        (value, type(value)) for name in lock._options.__slots__ for value in [getattr(lock._options, name)]
    ]


def test_integers_become_pythons_own(broker):
    given = broker.semaphore("gpu", np.int64(8), weight=np.uint8(2), max_waiting=np.array(3))
    assert options_of(given) == options_of(broker.semaphore("gpu", 8, weight=2, max_waiting=3))
    assert type(arguments.version(np.int64(7))) is type(FakeTicket(token=np.int64(7)).token) is int


def test_a_fencing_token_may_come_from_an_array(broker):
    ticket = broker.acquire_sync("key", 5, 30, 0)
    ticket.detach()
    assert broker.release_sync("key", np.int64(ticket.token))


@pytest.mark.parametrize("flag", ["allow_other_limits", "cancel_on_loss", "confirm_release", "reentrant"])
def test_flags_are_tested_for_truth(broker, flag):
    for value in 1, 0, "yes", "", None, [1], np.True_, np.False_:
        given, plain = (broker.semaphore("gpu", 8, **{flag: each}) for each in (value, bool(value)))
        assert options_of(given) == options_of(plain)


def test_auto_extend_tells_a_flag_from_a_duration(broker):
    for value, plain in (np.True_, True), (np.False_, False), (np.int64(1), 1.0):
        assert (
            broker.lock("key", auto_extend=value)._options == broker.lock("key", auto_extend=plain)._options
        )
    for value in "yes", None, np.array([True]), np.float32(1):
        with pytest.raises(InvalidInputError, match="auto_extend: "):
            broker.lock("key", auto_extend=value)
