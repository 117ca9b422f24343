"""Argument validation."""

import math
import pickle
from datetime import timedelta

import pytest
from hypothesis import given
from hypothesis import strategies as st

from ticketing.client import (
    IndeterminateCancelledError,
    InvalidInputError,
    TicketBroker,
    TicketError,
)
from ticketing.client.options import arguments
from ticketing.common.units import SECOND

NAN, INFINITE = math.nan, math.inf


@pytest.mark.parametrize(
    ("key", "wait", "lease", "budget", "field"),
    [
        ("", 5, 30, 2, "key"),
        ("a b", 5, 30, 2, "key"),
        ("a\nb", 5, 30, 2, "key"),
        ("a\rb", 5, 30, 2, "key"),
        ("é" * 65, 5, 30, 2, "key"),
        ("\ud800", 5, 30, 2, "key"),
        (b"key", 5, 30, 2, "key"),
        ("key", 255.1, 30, 2, "wait"),
        ("key", -1, 30, 2, "wait"),
        ("key", NAN, 30, 2, "wait"),
        ("key", INFINITE, 30, 2, "wait"),
        ("key", "5", 30, 2, "wait"),
        ("key", None, 30, 2, "wait"),
        ("key", True, 30, 2, "wait"),
        ("key", 5, 0, 0, "lease"),
        ("key", 5, 251, 2, "lease"),
        ("key", 5, 250.5, 2, "lease"),
        ("key", 5, 30, 30.5, "min_work_budget"),
        ("key", 5, 250, 251, "min_work_budget"),
        ("key", 5, 30, -0.1, "min_work_budget"),
        ("key", 5, 30, NAN, "min_work_budget"),
        ("key", 5, 30, INFINITE, "min_work_budget"),
        ("key", 5, 30, timedelta(seconds=-1), "min_work_budget"),
        ("key", 10**400, 30, 0, "wait"),
        ("key", 1e300, 30, 0, "wait"),
    ],
)
async def test_invalid_input_reports_field_and_value(key, wait, lease, budget, field):
    broker = TicketBroker.connect("127.0.0.1:1")
    with pytest.raises(InvalidInputError) as caught:
        await broker.acquire(key, wait, lease, budget)
    assert caught.value.kind == "invalid_input"
    assert str(caught.value).startswith(field + ":")
    assert caught.value.field == field
    given = {"key": key, "wait": wait, "lease": lease, "min_work_budget": budget}
    assert caught.value.value is given[field]
    assert caught.value.range
    with pytest.raises(InvalidInputError):
        broker.acquire_sync(key, wait, lease, budget)
    assert broker._runtime is None


@given(st.one_of(st.floats(0, 255), st.integers(0, 255), st.timedeltas(timedelta(0), timedelta(seconds=255))))
def test_waits_and_leases_are_rounded_up_not_clamped(value):
    exact = value.total_seconds() if isinstance(value, timedelta) else value
    amount = arguments.wait_ns(value)
    assert abs(amount - exact * SECOND) <= 1
    seconds = arguments.wire_seconds(amount)
    assert seconds - 1 < exact + 1e-9
    assert exact <= seconds + 1e-9
    assert (seconds == 0) == (exact == 0)


def test_float_error_does_not_add_a_second():
    assert arguments.lease_seconds(0.1 * 3 * 10) == 3
    assert arguments.lease_seconds(1e-12) == 1
    assert arguments.lease_seconds(timedelta(milliseconds=1)) == 1


@pytest.mark.parametrize(
    "addrs",
    [[], "127.0.0.1:5225", ["::1:5225"], ["host:0"], ["host:99999"], [5225], 5],
)
def test_constructor_validates_addresses(addrs):
    with pytest.raises(TicketError) as caught:
        TicketBroker(addrs)
    assert caught.value.kind == "invalid_input"
    assert str(caught.value).startswith("addrs:")


@pytest.mark.parametrize("token", ["caf\udce9", b"secret", 5, None])
def test_invalid_client_token_is_not_shown(token):
    with pytest.raises(InvalidInputError) as caught:
        TicketBroker(["127.0.0.1:5225"], token=token)
    assert caught.value.field == "token"
    for shown in (str(caught.value), repr(caught.value.value)):
        assert "caf" not in shown
        assert "secret" not in shown


def test_repr_hides_the_client_token():
    broker = TicketBroker(["127.0.0.1:1"], token="s3cret")
    assert "s3cret" not in f"{broker!r} {broker._settings!r}"


def test_names_and_ipv6_are_accepted_and_deduplicated():
    assert arguments.addresses(iter(["[::1]:5225", "node-1.example:5225", "[::1]:5225"])) == (
        "[::1]:5225",
        "node-1.example:5225",
    )


def test_errors_have_a_kind_and_can_be_pickled():
    error = IndeterminateCancelledError("indeterminate", "the text")
    copy = pickle.loads(pickle.dumps(error))
    assert type(copy) is IndeterminateCancelledError
    assert copy.kind == "indeterminate"
    assert str(copy) == "the text"
    refused = pickle.loads(
        pickle.dumps(InvalidInputError("wait: 256 is too much", "wait", 256, "0 to 255 s"))
    )
    assert type(refused) is InvalidInputError
    assert (refused.kind, str(refused)) == ("invalid_input", "wait: 256 is too much")
    assert (refused.field, refused.value, refused.range) == ("wait", 256, "0 to 255 s")


@pytest.mark.parametrize("text", ["node", "tcp://node:5225", " node:5225,\n", "node node:5225"])
def test_constructor_accepts_the_commands_address_spellings(text):
    assert TicketBroker([text])._settings.access.addresses == ("node:5225",)
