"""What an error tells a handler and a programmer."""

import pickle

import pytest

from tests.conformance.vectors import HTTP_STATUS
from ticketing import InvalidInputError, QueueFull, TicketBroker, TicketError, TicketErrorKind, Unavailable


@pytest.mark.parametrize(
    "case", HTTP_STATUS["cases"], ids=lambda case: f"{case['kind']}-{case['unavailable']}"
)
def test_error_has_the_shared_http_status(case):
    error = TicketError(case["kind"], "failed", unavailable=case["unavailable"])
    assert error.http_status == pickle.loads(pickle.dumps(error)).http_status == case["status"]


def test_the_shared_table_covers_every_kind():
    assert {case["kind"] for case in HTTP_STATUS["cases"]} == set(TicketErrorKind)


def test_timeouts_differ_by_their_state():
    errors = (QueueFull("full"), QueueFull("full", unavailable=True), Unavailable("no leader"))
    assert [error.http_status for error in errors] == [423, 503, 503]


def test_bad_argument_is_a_value_error():
    with (
        TicketBroker(["127.0.0.1:1"]) as broker,
        pytest.raises(ValueError, match="wait: -1 is negative") as caught,
    ):
        broker.lock("key", wait=-1)
    copy = pickle.loads(pickle.dumps(caught.value))
    assert (type(copy), copy.field, str(copy)) == (InvalidInputError, "wait", str(caught.value))


def test_error_for_a_long_lease_gives_a_call_that_works(threaded):
    with TicketBroker([threaded.address]) as broker:
        for refused in (lambda: broker.lock("key", lease=600), lambda: broker.acquire_sync("key", 1, 600, 0)):
            with pytest.raises(InvalidInputError, match=r"`lock\(key, lease=30, auto_extend=600\)`"):
                refused()
        with broker.lock("key", lease=30, auto_extend=600) as ticket:
            with pytest.raises(InvalidInputError, match="extend it again"):
                ticket.extend_sync(600)
            with pytest.raises(InvalidInputError, match=r"1 to 250 s$"):
                ticket.extend_sync(0)


def test_error_for_an_unusable_ca_names_the_file_that_chose_it(tmp_path, monkeypatch):
    monkeypatch.delenv("TICKETING_TLS", raising=False)
    config, ca = tmp_path / "client.toml", tmp_path / "ca.pem"
    config.write_text('addrs = ["127.0.0.1:1"]\ntls = "ca.pem"\n')
    ca.write_text("no certificate")
    for options, named in (({}, True), ({"tls": ca}, False)):
        with pytest.raises(TicketError, match="not a usable CA file") as caught:
            TicketBroker.from_config(config, **options)
        assert (caught.value.kind, str(config) in str(caught.value)) == ("io", named)
