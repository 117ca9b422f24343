"""A loopback for each of several test processes, so that no two of them choose the same port.

A port that is free when a test looks may be taken by the time its node binds it. Within one process tests come one
after the other; processes that share the tests are kept apart by a network namespace each, where the system allows it
(Linux, as root).
"""

import contextlib
import ctypes
import fcntl
import os
import socket
import struct
from collections.abc import Iterator

_CLONE_NEWNET = 0x40000000
_SIOCGIFFLAGS = 0x8913
_SIOCSIFFLAGS = 0x8914
_IFF_UP = 1
_OF_THIS_THREAD = "/proc/thread-self/ns/net"

_shared: int | None = None
"""The namespace that this process came from, where it has left it."""


def leave_shared_network() -> bool:
    """Gives the calling thread, and whatever it starts from now on, a loopback of its own; False where it may not."""
    global _shared
    try:
        shared = os.open(_OF_THIS_THREAD, os.O_RDONLY | os.O_CLOEXEC)
    except FileNotFoundError:
        return False
    if _libc.unshare(_CLONE_NEWNET):
        os.close(shared)
        return False
    _shared = shared
    _loopback_up()
    return True


@contextlib.contextmanager
def shared_network() -> Iterator[None]:
    """Back to where the rest of the world is, for what has to be fetched."""
    if _shared is None:
        yield
        return
    own = os.open(_OF_THIS_THREAD, os.O_RDONLY | os.O_CLOEXEC)
    try:
        enter_network(_shared)
        try:
            yield
        finally:
            enter_network(own)
    finally:
        os.close(own)


def enter_network(namespace: int) -> None:
    """Moves the calling thread into a network namespace, given as a descriptor. OSError where it may not."""
    if _libc.setns(namespace, _CLONE_NEWNET):
        number = ctypes.get_errno()
        raise OSError(number, os.strerror(number), "network namespace")


def _loopback_up() -> None:
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as any_socket:
        asked = struct.pack("16sH14x", b"lo", 0)
        flags = struct.unpack("16sH14x", fcntl.ioctl(any_socket, _SIOCGIFFLAGS, asked))[1]
        fcntl.ioctl(any_socket, _SIOCSIFFLAGS, struct.pack("16sH14x", b"lo", flags | _IFF_UP))


_libc = ctypes.CDLL(None, use_errno=True)
