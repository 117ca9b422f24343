"""The longest loop iteration, in elapsed time and CPU time."""

import asyncio
from collections.abc import Callable
from pathlib import Path
from typing import Any

from tests.server.scripted import dial_client, scripted_server
from ticketing.server.shell.loop_stats import WINDOW_NS, IterationTime, LongestIteration, LoopLoad

MS = 1_000_000


class Times:
    """Two clocks that a test sets."""

    def __init__(self) -> None:
        self.now_ns = self.cpu_ns = 1_000
        self.iterations = LongestIteration(lambda: self.now_ns, lambda: self.cpu_ns)

    def iterate(self, elapsed_ns: int, cpu_ns: int) -> None:
        self.iterations.began()
        self.now_ns += elapsed_ns
        self.cpu_ns += cpu_ns
        self.iterations.ended()


def test_each_clock_keeps_its_own_maximum() -> None:
    times = Times()
    times.iterate(5 * MS, 2 * MS)
    times.iterate(4 * MS, 3 * MS)
    times.iterate(1 * MS, 1 * MS)
    assert times.iterations.longest == IterationTime(5 * MS, 3 * MS)


def test_work_between_iterations_counts_but_idle_time_does_not() -> None:
    times = Times()
    times.now_ns += 900 * MS
    times.cpu_ns += 7 * MS
    times.iterate(1 * MS, 1 * MS)
    assert times.iterations.longest == IterationTime(1 * MS, 8 * MS)


def test_short_iterations_share_a_sample_without_hiding_a_long_one() -> None:
    times = Times()
    for _ in range(100):
        times.iterate(MS // 10, MS // 10)
    assert times.iterations.longest == IterationTime(MS // 10, MS)
    times.iterate(5 * MS, 5 * MS)
    assert times.iterations.longest.elapsed_ns == 5 * MS


def test_maximum_is_kept_for_one_to_two_windows() -> None:
    times = Times()
    times.iterate(9 * MS, 9 * MS)
    times.now_ns += WINDOW_NS
    times.iterate(1 * MS, 1 * MS)
    assert times.iterations.longest == IterationTime(9 * MS, 9 * MS)
    times.now_ns += WINDOW_NS
    times.iterate(1 * MS, 1 * MS)
    assert times.iterations.longest == IterationTime(1 * MS, 1 * MS)


def test_process_status_reports_the_longest_iteration(on_loop: Callable[[Any], Any], tmp_path: Path) -> None:
    async def scenario() -> None:
        async with scripted_server(tmp_path) as server:
            reader, writer = await dial_client(server)
            await reader.readline()
            writer.write(b"in\n")
            await server.node.next("data")
            await server.node.next("flush")
            await asyncio.sleep(0)
            status = server.service._process_status()
            assert isinstance(status.longest_turn_ms, float)
            assert status.longest_turn_ms > 0
            assert status.longest_turn_cpu_ms == server.shell.iterations.longest.cpu_ns / MS > 0
            writer.close()

    on_loop(scenario())


def test_the_peak_shows_a_rush_at_once_and_for_a_minute_after_it():
    now_s = cpu_s = 0.0
    load = LoopLoad(lambda: now_s, lambda: cpu_s)
    now_s, cpu_s = 10.0, 9.0
    assert (load.latest, load.peak) == (0, 0.9)
    seen = []
    for _ in range(8):
        load.end_period()
        seen.append((load.latest, load.peak))
        now_s += 10
    assert seen == [(0.9, 0.9), *[(0, 0.9)] * 6, (0, 0)]
