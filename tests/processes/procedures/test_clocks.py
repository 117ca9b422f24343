"""Real nodes whose clocks jump or run at the wrong rate."""

import asyncio
import json
import re
import time
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any

import pytest

from tests.support.cluster import Cluster, NodeProcess, run_ticketing, wait_status
from tests.support.faked_clock import faked_wall_clock, forget_faked_clock
from tests.support.fixtures import MakeCluster, OpenSession
from tests.support.needs import libfaketime
from tests.support.waiting import until_async

pytestmark = [pytest.mark.process, pytest.mark.slow]

LATE_S = 10.0
"""Tolerance for a busy machine. An expiry that followed the wall clock would be off by an hour."""
WITHIN_S = 60.0
UNHEALTHY, BUSY = 9, 4
OFFSETS = ("+3600s", "-3600s")
SETTINGS = {
    # Generous timing, so that a busy machine causes neither elections nor failed clock checks.
    "delta_ms": 2000,
    "leader_lease_ms": 2000,
    "election_timeout_min_ms": 2000,
    "election_timeout_max_ms": 4000,
    "quorum_check_ms": 4000,
}


class FakedClocks:
    """A cluster whose clocks the test controls through libfaketime."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.pids: list[int] = []
        for node in cluster.nodes:
            text = node.config.read_text()
            for key, value in SETTINGS.items():
                text, count = re.subn(rf"^# {key} = \d+$", f"{key} = {value}", text, flags=re.MULTILINE)
                assert count == 1, key
            node.config.write_text(text)
            self.step(node, "+0")
            node.environment = faked_wall_clock(node.folder / "clock")

    def step(self, node: NodeProcess, offset: str) -> None:
        """Offset a node's wall clock. libfaketime caches the value for a second or two."""
        (node.folder / "clock").write_text(offset + "\n")

    def run_at(self, node: NodeProcess, rate: str) -> None:
        """Run all clocks of the node's next process at a rate such as `x1.01`."""
        node.environment = {"LD_PRELOAD": libfaketime(), "FAKETIME": f"+0 {rate}"}

    def start(self) -> None:
        for node in self.cluster.nodes:
            self.start_one(node)

    def start_one(self, node: NodeProcess) -> None:
        node.start()
        self.pids.append(node.pid)

    async def wait_for_verdict(
        self, leader: NodeProcess, of: NodeProcess, *verdicts: str, within_s: float = WITHIN_S
    ) -> None:
        """Wait until the leader gives a node's clock one of these verdicts."""

        async def has_verdict() -> bool:
            status = await leader.status()
            peers = status["clock"]["peers"] if status is not None else []
            return any(peer["place"] == of.place and peer["verdict"] in verdicts for peer in peers)

        await until_async(has_verdict, f"{leader.place} finds {of.place} {' or '.join(verdicts)}", within_s)

    async def gate(self, leader: NodeProcess, wanted: str, within_s: float = WITHIN_S) -> None:
        async def reached() -> bool:
            status = await leader.status()
            return status is not None and status["clock"]["gate"] == wanted

        await until_async(reached, f"the gate of {leader.place} is {wanted}", within_s)

    async def poll_command(self, *words: str, status: int = 0, shows: Callable[[Any], object] = bool) -> Any:
        """Poll a command until its exit code and JSON match. A late sample makes a verdict briefly `unknown`."""
        config = self.cluster.folder / "client.toml"

        async def matches() -> Any:
            ended = await asyncio.to_thread(
                run_ticketing, *words, "--config", config, "-o", "json", folder=self.cluster.folder
            )
            assert "Traceback" not in ended.error
            found = json.loads(ended.out) if ended.out else None
            return found if ended.status == status and found is not None and shows(found) else None

        return await until_async(matches, f"{' '.join(words)} shows it", WITHIN_S)


@pytest.fixture
def clocks(make_cluster: MakeCluster) -> Iterator[FakedClocks]:
    libfaketime()
    made = FakedClocks(make_cluster())
    yield made
    made.cluster.end()
    for pid in made.pids:
        forget_faked_clock(pid)


def replicas_are_equal(doctor: Any) -> bool:
    """Return whether `doctor` found equal replicated state on all nodes."""
    return any(found["check"] == "state" and found["verdict"] == "ok" for found in doctor["findings"])


async def term_of(node: NodeProcess) -> int:
    return int((await wait_status(node))["raft"]["term"])


async def test_follower_clock_jump_is_reported_and_stops_nothing(
    clocks: FakedClocks, open_session: OpenSession
) -> None:
    clocks.start()
    leader = await clocks.cluster.wait_healthy(within_s=90)
    follower = clocks.cluster.others(leader)[0]
    session = await open_session(leader)
    term = await term_of(leader)
    for offset in OFFSETS:
        key = offset.encode()
        sent_at = time.monotonic()
        held = await session.acquire(b"lease" + key, 0, 4)
        after_it = session.acquire(b"lease" + key, 60, 5)
        forever = await session.acquire(b"wait" + key, 0, 250)
        waits = session.acquire(b"wait" + key, 3, 5)
        clocks.step(follower, offset)
        await clocks.wait_for_verdict(leader, follower, "outside")
        granted = await after_it
        assert sent_at + 4 <= granted.at <= held.at + 4 + LATE_S, "the lease ended at its real duration"
        timed_out = await waits
        assert timed_out.what == "T"
        assert forever.at + 3 <= timed_out.at + 0.001 <= forever.at + 3 + LATE_S, "so did the wait"
        assert (await session.acquire(b"free" + key, 20, 5)).what == "G"
        await clocks.poll_command("clock", "--check", status=UNHEALTHY, shows=partial(open_without, follower))
        await clocks.poll_command("status", shows=partial(measured_off_by, offset, follower))

        clocks.step(follower, "+0")
        await clocks.wait_for_verdict(leader, follower, "inside")
        await clocks.poll_command("clock", "--check", shows=lambda view: view["faults"] == [])
    await clocks.poll_command("doctor", shows=replicas_are_equal)
    assert await term_of(leader) == term, "no election"


def open_without(skewed: NodeProcess, view: Any) -> bool:
    """Return whether `ticketing clock` allows grants and names the skewed node."""
    named = any(skewed.place in fault for fault in view["faults"])
    return view["gate"] == "open" and named


def measured_off_by(offset: str, skewed: NodeProcess, status: Any) -> bool:
    found = next(n for n in status["nodes"] if n["place"] == skewed.place)["clock_difference_ms"]
    return found is not None and abs(found - float(offset[:-1]) * 1000) < 1000


async def test_leader_clock_jump_transfers_leadership_and_preserves_leases(
    clocks: FakedClocks, open_session: OpenSession
) -> None:
    clocks.start()
    leader = await clocks.cluster.wait_healthy(within_s=90)
    for offset in OFFSETS:
        key = b"lease" + offset.encode()
        session = await open_session(leader)
        sent_at = time.monotonic()
        held = await session.acquire(key, 20, 6)
        sent_at += held.waited_ms / 1000
        clocks.step(leader, offset)
        others = clocks.cluster.others(leader)
        new = await clocks.cluster.leader(others, within_s=WITHIN_S)
        assert new is not leader
        session = await open_session(new)
        granted = await session.acquire(key, 60, 5)
        assert granted.what == "G"
        assert granted.token > held.token
        assert sent_at + 6 <= granted.at <= held.at + 6 + LATE_S
        await clocks.wait_for_verdict(new, leader, "outside")
        named = leader.place
        await clocks.poll_command("clock", shows=partial(mentions, named))
        await clocks.poll_command("doctor", status=UNHEALTHY, shows=replicas_are_equal)
        await leader.logged("own clock outside: giving the lead away")
        clocks.step(leader, "+0")
        await clocks.wait_for_verdict(new, leader, "inside")
        leader = await clocks.cluster.leader(within_s=WITHIN_S)


def mentions(text: str, view: Any) -> bool:
    return text in " ".join(view["faults"])


async def test_disagreeing_clocks_stop_only_grants(clocks: FakedClocks, open_session: OpenSession) -> None:
    clocks.start()
    leader = await clocks.cluster.wait_healthy(within_s=90)
    ahead, behind = clocks.cluster.others(leader)
    session = await open_session(leader)
    term = await term_of(leader)
    released = await session.acquire(b"released", 0, 250)
    extended = await session.acquire(b"extended", 0, 60)
    expiring = await session.acquire(b"expiring", 0, 6)
    queued = session.acquire(b"released", 60, 5)
    second = session.acquire(b"expiring", 60, 5)
    clocks.step(ahead, "+3600s")
    clocks.step(behind, "-3600s")
    await clocks.gate(leader, "closed")

    assert (await session.acquire(b"free", 0, 5)).what == "B"
    sent_at = time.monotonic()
    short = session.acquire(b"free", 2, 5)
    assert (await session.release(released.token, b"released")).what == "R"
    assert (await session.extend(extended.token, 100, b"extended")).what == "X"
    timed_out = await short
    assert timed_out.what == "T"
    assert sent_at + 2 <= timed_out.at + 0.001 <= sent_at + 2 + LATE_S
    assert not queued.done(), "waiters stay queued"
    await asyncio.sleep(max(0.0, expiring.at + 6 + 0.5 - time.monotonic()))  # Wait out its lease.
    assert (await session.release(expiring.token, b"expiring")).what == "N"
    assert not second.done()

    def both_named(view: Any) -> bool:
        faults = " ".join(view["faults"])
        return view["gate"] == "closed" and all(node.place in faults for node in (ahead, behind))

    await clocks.poll_command("clock", "--check", status=UNHEALTHY, shows=both_named)
    await clocks.poll_command(
        "status", "--check", status=UNHEALTHY, shows=lambda status: "clock" in " ".join(status["faults"])
    )
    config = clocks.cluster.folder / "client.toml"
    words = ("acquire", "free", "--wait", "0", "--config", config)
    busy = await asyncio.to_thread(run_ticketing, *words, folder=clocks.cluster.folder)
    assert busy.status == BUSY, busy

    clocks.step(ahead, "+0")
    first, then = await asyncio.wait_for(queued, WITHIN_S), await asyncio.wait_for(second, WITHIN_S)
    assert first.what == then.what == "G"
    assert first.token > expiring.token
    assert await term_of(leader) == term, "no election"


async def not_led_by(cluster: Cluster, skewed: NodeProcess) -> NodeProcess | None:
    leader = await cluster.leader()
    return None if leader is skewed else leader


async def test_wrong_clock_rate_stops_grants_when_the_majority_needs_that_node(
    clocks: FakedClocks, open_session: OpenSession
) -> None:
    true, fast, spare = clocks.cluster.nodes
    clocks.run_at(fast, "x1.01")
    clocks.start()
    await clocks.cluster.wait_healthy(within_s=90)
    # If the fast node leads, it transfers leadership once its rate is measured.
    leader = await until_async(lambda: not_led_by(clocks.cluster, fast), f"{fast.place} does not lead")
    await clocks.wait_for_verdict(leader, fast, "rate")
    other = spare if leader is true else true
    session = await open_session(leader)
    sent_at = time.monotonic()
    held = await session.acquire(b"lease", 0, 4)
    granted = await session.acquire(b"lease", 60, 5)
    assert sent_at + 4 <= granted.at <= held.at + 4 + LATE_S
    kept = await session.acquire(b"kept", 0, 250)

    other.kill()
    await clocks.gate(leader, "closed")
    assert (await session.acquire(b"free", 0, 5)).what == "B"
    queued = session.acquire(b"queued", 60, 5)
    assert (await session.release(kept.token, b"kept")).what == "R"
    await clocks.poll_command("clock", shows=lambda view: fast.place in " ".join(view["faults"]))
    assert not queued.done()
    clocks.start_one(other)
    assert (await asyncio.wait_for(queued, WITHIN_S)).what == "G"
    await clocks.poll_command("doctor", status=UNHEALTHY, shows=replicas_are_equal)
