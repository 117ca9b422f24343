"""Measure the longest event-loop iteration when many sessions close at once.

Each case gets a new cluster. Idle sessions close while their standalone node is suspended, so that one poll finds
them all. Flooding sessions send requests to the leader of three nodes as fast as it reads them, and are then reset.
The result is CPU time, so it does not include the suspension.
"""

from __future__ import annotations

import argparse
import contextlib
import itertools
import resource
import signal
import socket
import struct
import time
from collections.abc import Callable, Iterator
from functools import partial

from benchmarks.figure import Figure
from ticketing.cli.local.cluster import DevCluster, DevNode
from ticketing.protocol import frames
from ticketing.protocol.fields import OWNER_TOP_BIT, split_address
from ticketing.protocol.handshake import ClientHandshake

GOAL_MS = 25
FLOOD_REQUESTS = 2_000
"""Per session: more than two full reads, so every session has unprocessed input when it closes."""
FLOODS: dict[str, Callable[[int], bytes]] = {
    "waiters": lambda n: frames.encode_q(250, 250, OWNER_TOP_BIT + n, b"hot-%d" % (n % 4)),
    "grants": lambda n: frames.encode_q(0, 250, OWNER_TOP_BIT + n, b"seat-%07d" % n),
    "releases": lambda n: frames.encode_release(n, b"seat-%07d" % n),
    "cancels": lambda n: frames.encode_cancel(OWNER_TOP_BIT + n, b"seat-%07d" % n),
}


def open_sessions(address: str, token: str, count: int) -> list[socket.socket]:
    """Return authenticated blocking sockets."""
    hard = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
    sessions = []
    for _ in range(count):
        session = socket.create_connection(split_address(address))
        handshake = ClientHandshake(token)
        while handshake.outcome is None and (data := session.recv(4096)):
            session.sendall(handshake.feed(data))
        assert handshake.outcome == "ready", handshake.detail
        sessions.append(session)
    return sessions


def reset(session: socket.socket) -> None:
    session.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    session.close()


def shut_down(session: socket.socket) -> None:
    session.shutdown(socket.SHUT_WR)  # `close` would send a reset if a keep-alive is unread.


@contextlib.contextmanager
def connected(nodes: int, count: int) -> Iterator[tuple[DevCluster, DevNode, list[socket.socket]]]:
    """Yield a new cluster, its leader, and sessions with the leader."""
    with DevCluster(nodes) as cluster, contextlib.ExitStack() as stack:
        cluster.wait_for(cluster.view, "the election of a leader")
        statuses = cluster.statuses()
        leader = next(node for node in cluster.nodes if statuses[node.name]["role"] != "follower")
        sessions = open_sessions(leader.spec.client, cluster.cluster.client_token, count)
        yield cluster, leader, [stack.enter_context(session) for session in sessions]


def longest_until_closed(cluster: DevCluster, node: DevNode) -> float:
    """Wait until the node has no connections, and return its longest iteration in milliseconds of CPU time."""
    seen: list[float] = []

    def closed() -> bool:
        process = cluster.statuses()[node.name]["process"]
        seen.append(process["longest_turn_cpu_ms"])
        return not process["client_connections"]

    cluster.wait_for(closed, "the end of all sessions")
    time.sleep(0.5)  # Waiters and undelivered grants are cleaned up afterwards.
    closed()
    return max(seen)


def idle(count: int, close: Callable[[socket.socket], None]) -> float:
    with connected(1, count) as (cluster, node, sessions):
        print("before", cluster.statuses()[node.name]["process"]["longest_turn_cpu_ms"])
        node.send(signal.SIGSTOP)
        try:
            for session in sessions:
                close(session)
        finally:
            node.send(signal.SIGCONT)
        return longest_until_closed(cluster, node)


def flooding(count: int, request: Callable[[int], bytes]) -> float:
    numbers = itertools.count(1)
    floods = [b"".join(map(request, itertools.islice(numbers, FLOOD_REQUESTS))) for _ in range(count)]
    with connected(3, count) as (cluster, node, sessions):
        for session, flood in zip(sessions, floods, strict=True):
            session.sendall(flood)
        time.sleep(0.3)
        print("before", cluster.statuses()[node.name]["process"]["longest_turn_cpu_ms"])
        for session in sessions:
            reset(session)
        return longest_until_closed(cluster, node)


def cases(sessions: int, flooders: int) -> dict[str, Callable[[], float]]:
    return {
        "close": partial(idle, sessions, shut_down),
        "reset": partial(idle, sessions, reset),
        **{name: partial(flooding, flooders, request) for name, request in FLOODS.items()},
    }


def figures(quick: bool) -> list[Figure]:
    """Return the worst case of each kind."""
    sessions, flooders = (100, 4) if quick else (10_000, 200)
    run = cases(sessions, flooders)
    idle_ms = max(run[name]() for name in (["reset"] if quick else ["close", "reset"]))
    flood_ms = max(run[name]() for name in (["releases"] if quick else FLOODS))
    return [
        Figure(f"Longest stall, {sessions:,} sessions close", idle_ms, "ms", at_most=GOAL_MS),
        Figure(f"Longest stall, {flooders} sessions flood and close", flood_ms, "ms"),
    ]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--sessions", type=int, default=10_000)
    parser.add_argument("--flooders", type=int, default=200)
    parser.add_argument("--case", nargs="+", choices=list(cases(0, 0)), default=list(cases(0, 0)))
    wanted = parser.parse_args()
    for name in wanted.case:
        print(f"{name}: {cases(wanted.sessions, wanted.flooders)[name]():.1f} ms", flush=True)


if __name__ == "__main__":
    main()
