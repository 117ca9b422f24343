"""Network faults affect established and new connections, in the chosen direction."""

from __future__ import annotations

import contextlib
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.chaos.needs import need_chaos
from tests.chaos.network import CUT, RESET, Network, enter, lost, network
from tests.chaos.run import forwarder_process
from tests.e2e.cluster import PROJECT

PORT = 7000
SOON_S = 0.3
"""A healthy link delivers within a millisecond, so a packet missing after this long was dropped."""
PATIENCE_S = 20.0


@pytest.fixture
def net() -> Iterator[Network]:
    need_chaos()
    with network(["a", "b"]) as made:
        yield made


@pytest.fixture
def opened() -> Iterator[contextlib.ExitStack]:
    with contextlib.ExitStack() as stack:
        yield stack


def socket_in(
    net: Network,
    machine: str,
    opened: contextlib.ExitStack,
    kind: socket.SocketKind = socket.SOCK_STREAM,
) -> socket.socket:
    """A socket of that machine: it stays in the namespace in which it was made."""
    made: list[socket.socket] = []

    def make() -> None:
        enter(net.namespace(machine))
        made.append(socket.socket(socket.AF_INET, kind))

    thread = threading.Thread(target=make)
    thread.start()
    thread.join()
    (found,) = made
    found.settimeout(PATIENCE_S)
    return opened.enter_context(found)


class Pair:
    """A connection from a to b."""

    def __init__(self, net: Network, opened: contextlib.ExitStack) -> None:
        listener = socket_in(net, "b", opened)
        listener.bind((net.address("b"), PORT))
        listener.listen()
        self.a = socket_in(net, "a", opened)
        self.a.connect((net.address("b"), PORT))
        accepted, _ = listener.accept()
        self.b = opened.enter_context(accepted)
        self.b.settimeout(PATIENCE_S)


def arrives(source: socket.socket, target: socket.socket, within_s: float = PATIENCE_S) -> bool:
    """Return whether one more byte arrives."""
    source.send(b".")
    target.settimeout(within_s)
    try:
        return target.recv(1) == b"."
    except TimeoutError:
        return False


def connects(net: Network, opened: contextlib.ExitStack, source: str, target: str) -> bool:
    """Return whether a connection attempt reaches the other machine, which refuses it."""
    fresh = socket_in(net, source, opened)
    fresh.settimeout(SOON_S)
    try:
        fresh.connect((net.address(target), PORT + 1))
    except ConnectionRefusedError:
        return True
    except TimeoutError:
        return False
    raise AssertionError("somebody listens there")


def test_cut_affects_old_and_new_connections_in_one_direction(
    net: Network, opened: contextlib.ExitStack
) -> None:
    pair = Pair(net, opened)
    assert arrives(pair.a, pair.b)
    net.rule([("a", "b")], CUT)
    assert not arrives(pair.a, pair.b, SOON_S)
    assert arrives(pair.b, pair.a), "the other way is as it was"
    assert not connects(net, opened, "a", "b")
    assert not connects(net, opened, "b", "a"), "nor can it answer"
    net.rule([("a", "b")], CUT)
    net.remove_rule([("a", "b")], CUT)
    assert not connects(net, opened, "a", "b"), "one of two overlapping cuts remains"
    net.remove_rule([("a", "b")], CUT)
    pair.b.settimeout(PATIENCE_S)
    assert pair.b.recv(1) == b".", "what was sent meanwhile comes after all"
    assert connects(net, opened, "a", "b")


def test_a_share_of_the_packets_is_lost(net: Network, opened: contextlib.ExitStack) -> None:
    net.rule([("a", "b")], lost(50))
    target = socket_in(net, "b", opened, socket.SOCK_DGRAM)
    target.bind((net.address("b"), PORT))
    source = socket_in(net, "a", opened, socket.SOCK_DGRAM)
    source.connect((net.address("b"), PORT))
    for _ in range(400):
        source.send(b".")
    target.setblocking(False)
    count = 0
    with contextlib.suppress(BlockingIOError):
        while target.recv(1):
            count += 1
    assert 120 < count < 280


def test_a_reset_ends_connections(net: Network, opened: contextlib.ExitStack) -> None:
    pair = Pair(net, opened)
    net.rule([("a", "b")], RESET)
    pair.a.send(b".")
    with pytest.raises(ConnectionResetError):
        pair.a.recv(1)
    net.remove_rule([("a", "b")], RESET)
    assert connects(net, opened, "a", "b")


def test_a_slow_path_takes_its_time_one_way(net: Network, opened: contextlib.ExitStack) -> None:
    pair = Pair(net, opened)
    with forwarder_process(1, net) as forwarder:
        forwarder.set_path(net.address("a"), net.address("b"), delay_ms=200)
        net.slow([("a", "b")])
        began = time.monotonic()
        assert arrives(pair.a, pair.b)
        assert time.monotonic() - began >= 0.2
        began = time.monotonic()
        assert connects_slowly(net, opened)
        assert time.monotonic() - began >= 0.2
        net.quick([("a", "b")])
    assert arrives(pair.a, pair.b), "it goes straight again, without the forwarder"


def connects_slowly(net: Network, opened: contextlib.ExitStack) -> bool:
    fresh = socket_in(net, "a", opened)
    with pytest.raises(ConnectionRefusedError):
        fresh.connect((net.address("b"), PORT + 1))
    return True


def test_namespaces_of_a_run_that_was_killed_are_removed_by_the_next(net: Network) -> None:
    program = (
        "import os, signal\n"
        "from tests.chaos.network import Network\n"
        "made = Network(['a', 'b'])\n"
        "made.make()\n"
        "print(made.namespace('a'), flush=True)\n"
        "os.kill(os.getpid(), signal.SIGKILL)\n"
    )
    killed = subprocess.run(
        [sys.executable, "-c", program], cwd=PROJECT, capture_output=True, text=True, check=False
    )
    left = Path("/run/netns") / killed.stdout.strip()
    assert left.name.startswith("ticketing-chaos-"), killed
    assert left.exists()
    with network(["c"]) as other:
        assert not left.exists()
        assert Path("/run/netns", other.namespace("c")).exists()
        assert Path("/run/netns", net.namespace("a")).exists(), "those of runs that live stay"
    assert not Path("/run/netns", other.namespace("c")).exists()
