"""Measure how long nodes with many locks take to stop cleanly and to resume, and to rejoin after a crash.

One follower restarts first, as on its own host. Then all three do, and share this machine's cores. A stop lasts from
SIGTERM until the exit. A start lasts from the launch of the process until the node votes or the cluster grants.
Last, a follower is killed, so that it needs the leader's snapshot before it can vote again.
"""

import logging
import signal
import time
from collections.abc import Callable, Iterator, Sequence

import uvloop

from benchmarks.figure import Figure
from benchmarks.rawclient import connect_to_leader
from benchmarks.sizing import acquire_frame, ask_many
from benchmarks.support.cluster import Serving, serving
from ticketing import TicketBroker
from ticketing.operate.local.cluster import DevNode
from ticketing.operate.polling import attempts

LOCKS = 999_000
"""Just below the default key limit."""
WITHIN_S = 60.0
POLL_S = 0.05


async def fill(cluster: Serving, count: int) -> None:
    session = await connect_to_leader(cluster.addresses, cluster.token)
    await ask_many(session, count, acquire_frame, answered=True)


def restart(
    nodes: Sequence[DevNode], wait_until_back: Callable[[], None], stop: int = signal.SIGTERM
) -> tuple[float, float]:
    """Return the seconds that the stop and the start took."""
    began = time.monotonic()
    for node in nodes:
        node.send(stop)
    for node in nodes:
        node.process.wait(WITHIN_S)
    stopped = time.monotonic()
    for node in nodes:
        node.start()
    wait_until_back()
    return stopped - began, time.monotonic() - stopped


def measure(cluster: Serving, count: int) -> Iterator[Figure]:
    uvloop.run(fill(cluster, count))

    def all_vote(*, resumed: bool = True) -> None:
        for _ in attempts(WITHIN_S, POLL_S):
            statuses = cluster.dev.statuses().values()
            voters = [status for status in statuses if status.role in ("leader", "follower")]
            if sum(status.ready and (status.locks.held or 0) >= count for status in voters) == 3:
                if resumed and any(status.process.not_resumed for status in statuses):
                    break
                return
        raise RuntimeError("the nodes did not come back with their locks")

    def grants() -> None:
        with (
            TicketBroker(cluster.addresses, token=cluster.token) as broker,
            broker.lock("probe", wait=WITHIN_S),
        ):
            pass

    all_vote()
    time.sleep(1)  # A new leader approves no stop in its first second.
    taken_s = *restart(cluster.followers[:1], all_vote), *restart(cluster.dev.nodes, grants)
    all_vote()
    names = (
        "One node stops",
        "One node resumes",
        "Three nodes stop together",
        "Three nodes resume and grant",
    )
    for name, seconds in zip(names, taken_s, strict=True):
        yield Figure(f"{name}, {count:,} locks", seconds, "s")
    statuses = cluster.dev.statuses()
    follower = next(node for node in cluster.dev.nodes if statuses[node.name].role == "follower")
    _, rejoined_s = restart([follower], lambda: all_vote(resumed=False), signal.SIGKILL)
    yield Figure(f"A crashed follower votes again, {count:,} locks", rejoined_s, "s")


def figures(quick: bool) -> Iterator[Figure]:
    logging.disable(logging.WARNING)  # The broker reports each attempt to reach a stopped node.
    with serving() as cluster:
        yield from measure(cluster, 1_000 if quick else LOCKS)
