import re

import pytest
from hypothesis import given
from hypothesis import strategies as st

from ticketing.common.inputs.addresses import (
    Address,
    address_key,
    canonical_host,
    is_loopback,
    is_wildcard,
    parse_address,
    parse_addresses,
)


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("10.0.0.1:5225", "10.0.0.1:5225"),
        ("tcp://a:1", "a:1"),
        (" TCP://[::1]:1/\n", "[::1]:1"),
        ("Node-1.Example:5225", "node-1.example:5225"),
        ("[FD00:0:0::0172]:1", "[fd00::172]:1"),
        ("[0:0:0:0:0:0:0:1]:65535", "[::1]:65535"),
        ("[fe80::1%eth0]:5225", "[fe80::1%eth0]:5225"),
    ],
)
def test_addresses_are_normalized(text: str, expected: str) -> None:
    assert str(parse_address(text)) == expected


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("", "empty"),
        ("10.0.0.1", "no port"),
        ("10.0.0.1:", "no port"),
        ("10.0.0.1:0", "from 1 to 65535"),
        ("10.0.0.1:65536", "from 1 to 65535"),
        ("10.0.0.1:http", "from 1 to 65535"),
        ("10.0.0.1:-1", "from 1 to 65535"),
        (":5225", "host is missing"),
        ("fe80::1:7000", "brackets"),
        ("::1", "no port"),
        ("[::1", "write [fd00::1]"),
        ("[::1]7000", "write [fd00::1]"),
        ("[zz::1]:7000", "not an IPv6"),
        ("300.0.0.1:1", "not an IPv4"),
        ("https://a:1", "scheme"),
        ("tcp://me:secret@a:1", "password"),
        ("a:0000019999999", "65535"),
        ("a b:1", "not a host name"),
        ("-a:1", "not a host name"),
        ("a..b:1", "not a host name"),
        ("h" * 130 + ":1", "longer than 120"),
    ],
)
def test_invalid_addresses_are_rejected(text: str, message: str) -> None:
    with pytest.raises(ValueError, match=re.escape(message)):
        parse_address(text)


def test_missing_port_uses_the_default() -> None:
    assert parse_address("[::1]", default_port=5225) == Address("::1", 5225)


@pytest.mark.parametrize(
    ("one", "other"),
    [("[::ffff:10.0.0.1]:1", "10.0.0.1:1"), ("a.example.:1", "A.example:1"), ("[::1]:1", "[0::1]:1")],
)
def test_equivalent_spellings_have_equal_keys(one: str, other: str) -> None:
    assert address_key(parse_address(one)) == address_key(parse_address(other))


def test_loopback_and_wildcard_detection() -> None:
    for host in ("127.0.0.1", "127.9.9.9", "::1", "::ffff:127.0.0.1", "localhost", "db.localhost"):
        assert is_loopback(canonical_host(host))
    for host in ("10.0.0.1", "localhost.example", "0.0.0.0"):
        assert not is_loopback(canonical_host(host))
    for host in ("0.0.0.0", "::", "[::]"):
        assert is_wildcard(canonical_host(host))
    assert not is_wildcard("10.0.0.1")


@given(st.ip_addresses(), st.integers(1, 65_535))
def test_formatting_round_trips(ip: object, port: int) -> None:
    address = Address(canonical_host(str(ip)), port)
    assert parse_address(str(address)) == address


@pytest.mark.costly
@given(st.text(max_size=40))
def test_arbitrary_text_parses_or_raises_value_error(text: str) -> None:
    try:
        address = parse_address(text)
    except ValueError:
        return
    assert parse_address(str(address)) == address


@pytest.mark.parametrize(
    "text", ["a,::1,", "a, [::1]:5225", ["tcp://a", "", "::1 A:5225"], "\ufeffa\u00a0::1\n"]
)
def test_address_lists(text):
    assert parse_addresses(text) == ("a:5225", "[::1]:5225")


@pytest.mark.parametrize("text", ["", " , ", []])
def test_empty_list_is_rejected(text):
    with pytest.raises(ValueError):
        parse_addresses(text)
