"""Network namespaces with a fixed round-trip time between them. Needs root.

Not every kernel has netem, so a process delays the packets between TUN devices. The chaos tests' forwarder is too
coarse for this: it sleeps in whole milliseconds.
"""

import contextlib
import itertools
import multiprocessing
import os
import select
import socket
import threading
import time
from collections import deque
from collections.abc import Iterator

from benchmarks.systems.processes import die_with_parent
from tests.processes.chaos.forwarder import WAITING_MAX, open_device
from tests.support.namespaces import network

CLIENT, *SERVERS = MACHINES = ("client", "one", "two", "three")
ROUND_TRIP_S = 0.001
PING_INTERVAL_S = 0.05
_PACKET_MAX = 2048
_SOURCE, _DESTINATION = slice(12, 16), slice(16, 20)
"""In an IPv4 header."""


class DelayedNetwork:
    """One client host and three server hosts. The calling thread is on the client host until `stack` closes."""

    def __init__(self, stack: contextlib.ExitStack, delay_s: float) -> None:
        self._devices: dict[bytes, int] = {}
        self._sockets: dict[str, socket.socket] = {}
        self._delay_s = delay_s
        self._silent = multiprocessing.RawArray("c", 4)
        self._network = stack.enter_context(network(MACHINES))
        self.servers = [self._network.address(machine) for machine in SERVERS]
        for machine in MACHINES:
            address = self._network.address(machine)
            with self._network.inside(machine):
                device = self._devices[socket.inet_aton(address)] = open_device()
                stack.callback(os.close, device)
                endpoint = self._sockets[machine] = stack.enter_context(socket.socket(type=socket.SOCK_DGRAM))
            endpoint.bind((address, 0))
            endpoint.settimeout(10)
            self._network.device_up(machine)
        self._network.slow(itertools.permutations(MACHINES, 2))
        stack.enter_context(self._network.inside(CLIENT))
        forwarder = multiprocessing.get_context("fork").Process(target=self._forward)
        forwarder.start()
        stack.callback(forwarder.join)
        stack.callback(forwarder.kill)

    def prefix(self, address: str) -> list[str]:
        """Return the command prefix that runs a program on a server."""
        return self._network.prefix(SERVERS[self.servers.index(address)])

    def silence(self, address: str | None) -> None:
        """Drop all packets from and to this host, and no other's."""
        self._silent.raw = socket.inet_aton(address) if address else bytes(4)

    def ping(self) -> float:
        """Return the seconds that one datagram takes from the client to a server and back."""
        client, server = self._sockets[CLIENT], self._sockets[SERVERS[0]]
        began = time.perf_counter()
        client.sendto(b"ping", server.getsockname())
        server.sendto(*server.recvfrom(_PACKET_MAX))
        client.recv(_PACKET_MAX)
        return time.perf_counter() - began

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
                ends = packet[_SOURCE], packet[_DESTINATION]
                if (target := self._devices.get(ends[1])) is not None and self._silent.raw not in ends:
                    in_flight.append((time.perf_counter() + self._delay_s, target, packet))
            while in_flight and in_flight[0][0] <= time.perf_counter():
                os.write(*in_flight.popleft()[1:])


@contextlib.contextmanager
def one_ms_apart() -> Iterator[DelayedNetwork]:
    """Yield the network of the published figures. Forwarding adds to the delay, so no round trip is shorter."""
    with contextlib.ExitStack() as stack:
        yield DelayedNetwork(stack, ROUND_TRIP_S / 2)
