"""A scripted DNS server on loopback, and drivers that ask only it."""

import asyncio
import contextlib
import os
import secrets
import socket
import struct
from collections.abc import AsyncIterator

from tests.conformance.context import Context
from tests.conformance.library import Driver

NAME = "locks.example.test"
_HEADER_BYTES = 12
_IPV4 = 1


class UnavailableError(Exception):
    """This machine cannot run the scenario."""


class NameServer(asyncio.DatagramProtocol):
    """Answers every IPv4 question with `addresses`, or with "no such name" if there are none."""

    def __init__(self, addresses: list[str]) -> None:
        self.addresses = addresses
        self.delay_s = 0.0
        """The system's resolver repeats a question after 5 s."""
        self._transport: asyncio.DatagramTransport | None = None

    def connection_made(self, transport) -> None:
        self._transport = transport

    def datagram_received(self, data: bytes, addr) -> None:
        end = data.index(0, _HEADER_BYTES) + 5  # The name, its type and its class.
        (kind,) = struct.unpack_from(">H", data, end - 4)
        found = self.addresses if kind == _IPV4 else []
        flags = 0x8180 if self.addresses else 0x8183
        reply = data[:2] + struct.pack(">5H", flags, 1, len(found), 0, 0) + data[_HEADER_BYTES:end]
        for address in found:
            reply += struct.pack(">HHHIH", 0xC000 | _HEADER_BYTES, _IPV4, 1, 0, 4) + socket.inet_aton(address)
        asyncio.get_running_loop().call_later(self.delay_s, self._send, reply, addr)

    def _send(self, reply: bytes, addr) -> None:
        if not self._transport.is_closing():
            self._transport.sendto(reply, addr)


def loopback_address() -> str:
    """Return an address that concurrent scenarios do not share."""
    return "127.{}.{}.{}".format(*(1 + secrets.randbelow(254) for _ in range(3)))


@contextlib.asynccontextmanager
async def resolving(ctx: Context, *addresses: str) -> AsyncIterator[tuple[NameServer, Driver]]:
    """Start a name server, and a driver whose own mount namespace has a `resolv.conf` that names it."""
    if os.geteuid() != 0:
        raise UnavailableError("a private resolv.conf needs root")
    host, config = loopback_address(), ctx.path("resolv.conf")
    config.write_text(f"nameserver {host}\n")
    transport, names = await asyncio.get_running_loop().create_datagram_endpoint(
        lambda: NameServer(list(addresses)), local_addr=(host, 53)
    )
    with contextlib.closing(transport):
        script = 'mount --bind "$0" /etc/resolv.conf && exec "$@"'
        yield names, await ctx.own_driver(wrapper=("unshare", "--mount", "sh", "-c", script, str(config)))
