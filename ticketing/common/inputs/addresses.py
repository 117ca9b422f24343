"""Parse network addresses into the canonical form that is compared, advertised and displayed."""

import functools
import ipaddress
import re
from collections.abc import Iterable
from typing import NamedTuple

from ticketing.common.inputs.values import trim

ADDRESS_BYTES_MAX = 120
"""Longest address on the client wire."""

PORT_MAX = 65_535
CLIENT_PORT = 5225
PEER_OFFSET = 1000
"""The default peer port is the client port plus this offset."""
ADMIN_OFFSET = 2000

_NAME = re.compile(r"(?!-)[a-z0-9_-]{1,63}(?<!-)(?:\.(?!-)[a-z0-9_-]{1,63}(?<!-))*\.?")


class Address(NamedTuple):
    """A host in canonical form (lower case; IPv6 compressed, without brackets) and a port."""

    host: str
    port: int

    def __str__(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"


def parse_address(text: str, *, default_port: int = 0) -> Address:
    """Parse `host:port`, `[IPv6]:port` or a URL such as `tcp://host:port`.

    The scheme is ignored. `https://` is rejected so that nobody assumes that it enables TLS.

    Args:
        text: The address. Surrounding whitespace is ignored.
        default_port: The port of an address that has none. With 0, the port is required.

    Raises:
        ValueError: The address is invalid. The message shows the correct form.

    """
    scheme, _, bare = trim(text).rpartition("://")
    bare = bare.removesuffix("/")
    if not bare:
        raise ValueError("is empty; write host:port, for example 10.0.0.1:5225")
    if len(bare.encode(errors="replace")) > ADDRESS_BYTES_MAX:
        raise ValueError(f"is longer than {ADDRESS_BYTES_MAX} bytes")
    if "@" in bare:
        raise ValueError("must not contain a user or password; write host:port and set the token separately")
    if scheme.lower() not in ("", "tcp", "http", "ticketing"):
        raise ValueError(f"{text!r} has an unsupported scheme; write {bare} (TLS is a separate setting)")
    host, port = _split(bare)
    if not port and default_port:
        return Address(canonical_host(host), default_port)
    if not port:
        raise ValueError(f"{text!r} has no port; write {Address(canonical_host(host), CLIENT_PORT)}")
    if not (port.isascii() and port.isdigit()) or not 1 <= int(port) <= PORT_MAX:
        raise ValueError(f"{text!r}: the port must be from 1 to {PORT_MAX}, not {port!r}")
    return Address(canonical_host(host), int(port))


def parse_destination(text: str, *, default_port: int = CLIENT_PORT) -> Address:
    """Parse an address to connect to: like `parse_address`, but reject wildcard hosts."""
    address = parse_address(text, default_port=default_port)
    if is_wildcard(address.host):
        raise ValueError(
            f"{text!r} is a wildcard address, which is valid only under [listen];"
            f" use the node's own address, for example 10.0.0.1:{address.port}"
        )
    return address


def split_list(texts: str | Iterable[str]) -> list[str]:
    """Split one or more strings at commas and whitespace, and drop empty items."""
    joined = texts if isinstance(texts, str) else ",".join(texts)
    return [item for item in map(trim, re.split(r"[,\s]+", joined)) if item]


def parse_addresses(texts: str | Iterable[str], *, default_port: int = CLIENT_PORT) -> tuple[str, ...]:
    """Parse a list of addresses into canonical `host:port` strings, in order and without duplicates.

    Raises:
        ValueError: An address is invalid, or the list is empty.

    """
    items = split_list(texts) or [""]
    return tuple(dict.fromkeys(str(parse_address(item, default_port=default_port)) for item in items))


@functools.lru_cache(maxsize=256)
def canonical_host(host: str) -> str:
    """Normalize a host name or IP address (IPv6 with or without brackets), or raise `ValueError`."""
    bare = host[1:-1] if host.startswith("[") and host.endswith("]") else host
    if not bare:
        raise ValueError("the host is missing; write host:port, for example 10.0.0.1:5225")
    if "://" in bare:
        raise ValueError(f"{host!r} is a URL; give the host without a scheme")
    try:
        return str(ipaddress.ip_address(bare))
    except ValueError:
        pass
    name = bare.lower()
    if re.fullmatch(r"[0-9.]+", name):
        raise ValueError(f"{host!r} is not an IPv4 address")
    if name.count(":") == 1:
        raise ValueError(f"{host!r}: give the host without a port")
    if ":" in name:
        raise ValueError(f"{host!r} is not an IPv6 address; write [fd00::1]:{CLIENT_PORT}")
    if not _NAME.fullmatch(name):
        raise ValueError(f"{host!r} is not a host name")
    return name


def is_loopback(host: str) -> bool:
    """Whether a canonical host can only mean this machine."""
    ip = _ip(host)
    if ip is None:
        return host.rstrip(".") == "localhost" or host.rstrip(".").endswith(".localhost")
    return ip.is_loopback


def is_name(host: str) -> bool:
    """Whether a canonical host is a DNS name rather than an IP address."""
    return _ip(host) is None


def is_wildcard(host: str) -> bool:
    """Whether a canonical host is `0.0.0.0` or `::`, which a node may listen on but never advertise."""
    ip = _ip(host)
    return ip is not None and ip.is_unspecified


def address_key(address: Address) -> tuple[str, int]:
    """Return a key that is equal for all spellings of an address, such as `::ffff:10.0.0.1` and `10.0.0.1`."""
    ip = _ip(address.host)
    return (address.host.rstrip(".") if ip is None else str(ip), address.port)


@functools.lru_cache(maxsize=256)
def _ip(host: str) -> ipaddress.IPv4Address | ipaddress.IPv6Address | None:
    try:
        ip = ipaddress.ip_address(host)
    except ValueError:
        return None
    mapped = ip.ipv4_mapped if isinstance(ip, ipaddress.IPv6Address) else None
    return ip if mapped is None else mapped


def _split(text: str) -> tuple[str, str]:
    if text.startswith("["):
        host, bracket, rest = text.partition("]")
        if not bracket or (rest and not rest.startswith(":")):
            raise ValueError(f"{text!r}: write [fd00::1]:{CLIENT_PORT}")
        return host + bracket, rest[1:]
    if text.count(":") > 1:
        # `fd00::1:5225` is a valid IPv6 address, but its last group is probably meant as a port.
        head, _, tail = text.rpartition(":")
        if _ip(text) and not (_ip(head) and tail.isdigit()):
            return text, ""
        raise ValueError(f"{text!r}: an IPv6 address needs brackets, for example [fd00::1]:{CLIENT_PORT}")
    host, _, port = text.partition(":")
    return host, port
