"""Network namespaces with a fixed round-trip time between them. Needs root.

Not every kernel has netem, so a process delays the packets between TUN devices. The chaos tests' forwarder is too
coarse for this: it sleeps in whole milliseconds.
"""

from __future__ import annotations

import contextlib
import multiprocessing
import os
import select
import socket
import statistics
import subprocess
import threading
import time
from collections import deque
from collections.abc import Iterator

from benchmarks.systems.processes import die_with_parent
from tests.chaos.forwarder import DEVICE, WAITING_MAX, open_device
from tests.chaos.network import enter
from tests.own_network import enter_network

CLIENT = "10.78.0.1"
SERVERS = ("10.78.0.2", "10.78.0.3", "10.78.0.4")
PING_INTERVAL_S = 0.05
_PACKET_MAX = 2048
_DESTINATION = slice(16, 20)
"""In an IPv4 header."""


class DelayedNetwork:
    """One client host and three server hosts. The calling thread is on the client host until `stack` closes."""

    def __init__(self, stack: contextlib.ExitStack, delay_s: float) -> None:
        self._devices: dict[bytes, int] = {}
        self._sockets: dict[str, socket.socket] = {}
        self._delay_s = multiprocessing.RawValue("d", delay_s)
        original = os.open("/proc/thread-self/ns/net", os.O_RDONLY)
        stack.callback(os.close, original)
        stack.callback(enter_network, original)
        for host in (*SERVERS, CLIENT):
            self._add_and_enter(host, stack)
        forwarder = multiprocessing.get_context("fork").Process(target=self._forward)
        forwarder.start()
        stack.callback(forwarder.join)
        stack.callback(forwarder.kill)

    def prefix(self, host: str) -> list[str]:
        """Return the command prefix that runs a program on `host`."""
        return ["ip", "netns", "exec", _namespace(host)]

    def ping(self) -> float:
        """Return the seconds that one datagram takes from the client to a server and back."""
        client, server = self._sockets[CLIENT], self._sockets[SERVERS[0]]
        began = time.perf_counter()
        client.sendto(b"ping", server.getsockname())
        server.sendto(*server.recvfrom(_PACKET_MAX))
        client.recv(_PACKET_MAX)
        return time.perf_counter() - began

    def calibrate(self, round_trip_s: float) -> None:
        """Adjust the one-way delay so that a round trip, forwarding included, takes this long."""
        for _ in range(3):
            excess_s = statistics.median(self.ping() for _ in range(100)) - round_trip_s
            self._delay_s.value = max(0.0, self._delay_s.value - excess_s / 2)

    @contextlib.contextmanager
    def pinging(self) -> Iterator[list[float]]:
        """Collect round-trip times in the background."""
        samples, done = [self.ping()], threading.Event()

        def collect() -> None:
            while not done.wait(PING_INTERVAL_S):
                samples.append(self.ping())

        thread = threading.Thread(target=collect)
        thread.start()
        try:
            yield samples
        finally:
            done.set()
            thread.join()

    def _add_and_enter(self, host: str, stack: contextlib.ExitStack) -> None:
        namespace = _namespace(host)
        _ip("netns", "add", namespace)
        stack.callback(_ip, "netns", "del", namespace)
        enter(namespace)
        device = self._devices[socket.inet_aton(host)] = open_device()
        stack.callback(os.close, device)
        _ip("-n", namespace, "addr", "add", f"{host}/24", "dev", DEVICE)
        for name in ("lo", DEVICE):
            _ip("-n", namespace, "link", "set", name, "up")
        endpoint = self._sockets[host] = stack.enter_context(socket.socket(type=socket.SOCK_DGRAM))
        endpoint.bind((host, 0))
        endpoint.settimeout(10)

    def _forward(self) -> None:
        die_with_parent()
        with contextlib.suppress(PermissionError):
            os.nice(-10)  # A real network does not wait for a free core.
        devices = list(self._devices.values())
        in_flight: deque[tuple[float, int, bytes]] = deque(maxlen=WAITING_MAX)
        while True:
            timeout_s = max(0.0, in_flight[0][0] - time.perf_counter()) if in_flight else None
            for source in select.select(devices, [], [], timeout_s)[0]:
                packet = os.read(source, _PACKET_MAX)
                if (target := self._devices.get(packet[_DESTINATION])) is not None:
                    in_flight.append((time.perf_counter() + self._delay_s.value, target, packet))
            while in_flight and in_flight[0][0] <= time.perf_counter():
                os.write(*in_flight.popleft()[1:])


def _namespace(host: str) -> str:
    return f"ticketing-bench-{os.getpid()}-{host}"


def _ip(*arguments: str) -> None:
    subprocess.run(["ip", *arguments], check=True, timeout=30)
