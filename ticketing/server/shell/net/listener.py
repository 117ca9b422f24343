"""Listening sockets, and an accept loop that survives floods and descriptor exhaustion.

asyncio's accept loop takes the whole backlog at once and has no admission control. This one accepts a bounded
number of connections per iteration and leaves the rest in the kernel.
"""

import asyncio
import contextlib
import errno
import ipaddress
import os
import socket
from collections.abc import Callable

from ticketing.protocol.fields import split_address

BACKLOG = 1024
PAUSE_S = 0.1
"""How long accepting pauses when the process has no capacity for another connection."""

_OUT_OF_DESCRIPTORS = frozenset((errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM))

Accepted = Callable[[socket.socket, str, str], None]
"""Receives a new connection's socket, source IP address and `host:port`."""


class ListenError(Exception):
    """An address cannot be bound. `configuration` is true if retrying with the same settings cannot help."""

    def __init__(self, message: str, *, configuration: bool) -> None:
        super().__init__(message)
        self.configuration = configuration


def join_address(host: str, port: int) -> str:
    """Format `host:port`, with brackets around an IPv6 address."""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def source_of(host: str) -> str:
    """Normalise a remote IP address: drop the zone and unmap IPv4-mapped addresses."""
    if ":" not in host:
        return host
    address = ipaddress.IPv6Address(host.partition("%")[0])
    mapped = address.ipv4_mapped
    return str(address if mapped is None else mapped)


def network_of(source: str) -> str:
    """Return the network that one host controls: its IPv4 address, or its IPv6 /64."""
    if ":" not in source:
        return source
    return str(ipaddress.IPv6Address(int(ipaddress.IPv6Address(source)) >> 64 << 64))


def bind_all(purpose: str, address: str) -> list[socket.socket]:
    """Listen on every IP address that `address` resolves to, or bind nothing and raise `ListenError`.

    With port 0, all sockets get the same free port. `[::]` accepts IPv4 too, and only IPv4 on a host without
    IPv6. SO_REUSEADDR lets a restart ignore connections in TIME_WAIT. SO_REUSEPORT stays off, so two processes
    cannot share a port.
    """
    try:
        host, port = split_address(address, allow_zero_port=True)
        if host == "::" and not socket.has_dualstack_ipv6():
            host = "0.0.0.0"  # noqa: S104 - the operator asked for every interface
        found = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE)
    except ValueError as error:
        raise ListenError(f"{purpose} address {address!r}: {error}", configuration=True) from None
    except socket.gaierror as error:
        # Even "no such name" can pass: a booting host's name may appear only with its DHCP lease or its VPN.
        raise ListenError(
            f"{purpose} address {address}: {error.strerror}; check the host name and DNS", configuration=False
        ) from None
    sockets: list[socket.socket] = []
    try:
        for family, kind, protocol, _name, target in dict.fromkeys(found):
            sock = socket.socket(family, kind, protocol)
            sockets.append(sock)
            sock.setblocking(False)
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            if family == socket.AF_INET6:
                sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, int(target[0] != "::"))
            sock.bind((target[0], port, *target[2:]))
            sock.listen(BACKLOG)
            port = port_of(sock)
    except OSError as error:
        close_all(sockets)
        raise _bind_error(purpose, address, error) from None
    return sockets


def _bind_error(purpose: str, address: str, error: OSError) -> ListenError:
    code = error.errno
    if code == errno.EADDRINUSE:
        return ListenError(
            f"{purpose} address {address}: in use by another process; stop it or choose other ports",
            configuration=False,
        )
    if code == errno.EADDRNOTAVAIL:
        # Not permanent: a booting host may get the address later (DHCP, IPv6, a floating IP).
        return ListenError(
            f"{purpose} address {address}: not an address of this machine; "
            "start the node on its own host, or set [listen] in node.toml",
            configuration=False,
        )
    if code == errno.EACCES:
        return ListenError(
            f"{purpose} address {address}: not allowed, ports below 1024 need privileges", configuration=True
        )
    return ListenError(f"{purpose} address {address}: {error.strerror}", configuration=False)


def port_of(sock: socket.socket) -> int:
    """Return the port that a socket is bound to."""
    port: int = sock.getsockname()[1]
    return port


def close_all(sockets: list[socket.socket]) -> None:
    """Close the sockets and empty the list."""
    for sock in sockets:
        sock.close()
    sockets.clear()


class Acceptor:
    """The accept loop of one or more listening sockets.

    `capacity` returns how many more connections fit. Excess connections are accepted and closed, one batch per pause,
    so that their clients try another node.
    """

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        sockets: list[socket.socket],
        *,
        per_iteration: int,
        accepted: Accepted,
        capacity: Callable[[], int],
        rejected: Callable[[str], None],
    ) -> None:
        self._loop = loop
        self._sockets = sockets
        self._per_turn = per_iteration
        self._accepted = accepted
        self._capacity = capacity
        self._rejected = rejected
        self._reserve = _spare_descriptor()
        self._timer: asyncio.TimerHandle | None = None
        self._held = False
        self._watching = False

    def start(self) -> None:
        """Start accepting."""
        self._watch()

    def hold(self) -> None:
        """Leave new connections in the kernel's backlog until `resume`."""
        self._held = True
        self._unwatch()

    def resume(self) -> None:
        """Accept again after `hold`."""
        if self._held:
            self._held = False
            self._watch()

    def close(self) -> None:
        """Stop listening."""
        self._unwatch()
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        close_all(self._sockets)
        if self._reserve is not None:
            os.close(self._reserve)
            self._reserve = None

    def _watch(self) -> None:
        if not self._watching and not self._held and self._timer is None:
            self._watching = True
            for sock in self._sockets:
                self._loop.add_reader(sock.fileno(), self._accept, sock)

    def _unwatch(self) -> None:
        if self._watching:
            self._watching = False
            for sock in self._sockets:
                self._loop.remove_reader(sock.fileno())

    def _pause(self) -> None:
        self._unwatch()
        if self._timer is None:
            self._timer = self._loop.call_later(PAUSE_S, self._end_pause)

    def _end_pause(self) -> None:
        self._timer = None
        self._watch()

    def _accept(self, listener: socket.socket) -> None:
        full = False
        for _ in range(self._per_turn):
            if self._held or not self._watching:
                break
            try:
                sock, address = listener.accept()
            except BlockingIOError, InterruptedError:
                break
            except OSError as error:
                if error.errno in _OUT_OF_DESCRIPTORS:
                    self._shed(listener)
                    full = True
                    break
                continue  # The connection failed before it was accepted; see accept(2).
            if self._capacity() <= 0:
                sock.close()
                self._rejected("no descriptors left for more connections; raise the open-file limit")
                full = True
                continue
            source = source_of(address[0])
            self._accepted(sock, source, join_address(source, address[1]))
        if full:
            self._pause()

    def _shed(self, listener: socket.socket) -> None:
        """Use the spare descriptor to accept and close one connection, so that its client does not hang."""
        if self._reserve is None:
            self._reserve = _spare_descriptor()
            return
        os.close(self._reserve)
        with contextlib.suppress(OSError):
            listener.accept()[0].close()
        self._reserve = _spare_descriptor()
        self._rejected("out of descriptors")


def _spare_descriptor() -> int | None:
    try:
        return os.open(os.devnull, os.O_RDONLY | os.O_CLOEXEC)
    except OSError:
        return None
