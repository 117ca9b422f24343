import asyncio
import contextlib
import itertools
import json
import re
import socket
from array import array
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from tests.support.cli_in_process import RunCli
from tests.support.fake_admin import FakeAdmin
from ticketing.client import QueueFull, TicketBroker, TicketError
from ticketing.operate.local.bench_load import Load, Samples, histogram, percentiles, report, run_load
from ticketing.operate.local.bench_rush import Arrivals, Rush, arrive, backlog, run_rush
from ticketing.testing import TemporaryNode

MS = 1_000_000


class Clock:
    def __init__(self) -> None:
        self.now_ns = 0

    def __call__(self) -> int:
        return self.now_ns


class Broker:
    """A broker on which an acquire takes 10 ms and a release 1 ms."""

    def __init__(self, clock: Clock, failures: int = 0) -> None:
        self._clock = clock
        self._failures = failures
        self.keys: dict[str, int] = {}

    async def acquire(self, key: str, *_: float) -> Any:
        await asyncio.sleep(0)
        self._clock.now_ns += 10 * MS
        if self._failures:
            self._failures -= 1
            raise TicketError("busy", "no")
        self.keys[key] = self.keys.get(key, 0) + 1
        return self

    async def release(self) -> bool:
        self._clock.now_ns += MS
        return True


async def test_clients_loop_until_the_time_is_up() -> None:
    clock = Clock()
    broker = Broker(clock, failures=2)
    load = Load(clients=4, keys=2, seconds=1, hold_s=0)
    stats = report(load, await run_load(broker, load, clock))  # type: ignore[arg-type]
    assert len(broker.keys) == 2
    assert all(key.startswith("bench/") for key in broker.keys)
    assert stats["pairs"] == sum(broker.keys.values())
    assert stats["failures"] == {"busy": 2}
    assert stats["release_ms"]["p50"] == 1.0
    assert stats["pairs_per_s"] == pytest.approx(stats["pairs"] / stats["seconds"], rel=0.01)


def test_percentiles_are_measured_values() -> None:
    assert percentiles([]) is None
    assert percentiles([n * MS for n in range(1, 101)]) == {
        "p50": 50.0,
        "p90": 90.0,
        "p99": 99.0,
        "p999": 100.0,
        "max": 100.0,
    }


@settings(max_examples=60, deadline=None)
@given(values=st.lists(st.integers(0, 10**11), min_size=1, max_size=40))
def test_each_value_falls_in_one_bucket(values: list[int]) -> None:
    bars = histogram(values)
    assert sum(bar["count"] for bar in bars) == len(values)
    bounds = [bar["below_ms"] for bar in bars]
    assert bounds == sorted(set(bounds))
    for bar in bars:
        low = bar["below_ms"] / 2 if bar["below_ms"] > 0.125 else 0
        assert bar["count"] == sum(low * MS <= value < bar["below_ms"] * MS for value in values)


def fake(monkeypatch: pytest.MonkeyPatch, result: Samples) -> None:
    async def run(_: object, load: Load, **__: object) -> dict[str, Any]:
        return report(load, result)

    monkeypatch.setattr("ticketing.cli.commands.bench._run", run)


def test_text_and_json_output(
    fake_admin: FakeAdmin, run_cli: RunCli, monkeypatch: pytest.MonkeyPatch
) -> None:
    result = Samples()
    result.acquire_ns = array("q", [MS // 2, MS, 3 * MS])
    result.release_ns = array("q", [MS, MS, MS])
    result.took_ns = 2_000_000_000
    result.failed("busy")
    fake(monkeypatch, result)
    code, out, _ = run_cli("bench", "--time", "2")
    assert code == 0
    assert out == (
        "3 locks acquired and released, 2 per second\n"
        "acquire  p50 1.00 ms  p90 3.00 ms  p99 3.00 ms  p999 3.00 ms  max 3.00 ms\n"
        "release  p50 1.00 ms  p90 1.00 ms  p99 1.00 ms  p999 1.00 ms  max 1.00 ms\n"
        "acquire\n"
        f"  below        1 ms         1  {'#' * 40}\n"
        f"  below        2 ms         1  {'#' * 40}\n"
        f"  below        4 ms         1  {'#' * 40}\n"
        "failed: busy 1\n"
    )
    code, out, _ = run_cli("bench", "-o", "json")
    stats = json.loads(out)
    assert (code, stats["pairs"], stats["pairs_per_s"], stats["failures"]) == (0, 3, 1.5, {"busy": 1})


def test_run_without_any_lock_fails(
    fake_admin: FakeAdmin, run_cli: RunCli, monkeypatch: pytest.MonkeyPatch
) -> None:
    result = Samples()
    result.took_ns = 1
    result.failed("busy")
    fake(monkeypatch, result)
    code, _, err = run_cli("bench")
    assert code == 1
    assert "busy: 1" in err


def test_a_scoped_token_is_told_of_the_prefix(fake_admin, run_cli, monkeypatch) -> None:
    result = Samples()
    result.failed("denied")
    fake(monkeypatch, result)
    code, _, err = run_cli("bench")
    assert (code, "--prefix bench/" in err) == (1, True)


def test_unreachable_cluster_exits_7(
    fake_admin: FakeAdmin, run_cli: RunCli, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("ticketing.cli.locking.connection.CONNECT_S", 0.05)
    assert run_cli("bench")[0] == 7


@pytest.mark.parametrize(
    "words",
    [
        ["--clients", "0"],
        ["--keys", "x"],
        ["--time", "301"],
        ["--hold", "-1"],
        ["--rate", "0"],
        ["--wait", "1"],
        ["--max-waiting", "1"],
        ["--rate", "5", "--max-waiting", "0"],
        ["--rate", "5", "--clients", "5"],
        ["--rate", "5", "--wait", "1h"],
    ],
)
def test_invalid_options_exit_2(fake_admin: FakeAdmin, run_cli: RunCli, words: list[str]) -> None:
    assert run_cli("bench", *words)[0] == 2


async def test_callers_arrive_although_none_has_been_served() -> None:
    everybody = asyncio.Barrier(20)
    arrivals = await arrive(everybody.wait, 100, 0.2, itertools.count(0, 10 * MS).__next__)
    assert (arrivals, arrivals.behind) == (Arrivals(planned=20, started=20, late=0), False)


def test_a_rush_reports_each_outcome_and_a_generator_that_fell_behind(
    fake_admin: FakeAdmin, run_cli: RunCli, monkeypatch: pytest.MonkeyPatch
) -> None:
    clock = Clock()
    errors = [TicketError("timeout", ""), QueueFull(""), TicketError("denied", "")]
    errors.append(TicketError("timeout", "", unavailable=True))

    class Stalling:
        def lock(self, *_: object, **__: object) -> Any:
            clock.now_ns = 1_010 * MS
            if errors:
                raise errors.pop()
            return contextlib.nullcontext()

    async def run(_: object, rush: Rush, **__: object) -> dict[str, Any]:
        return await run_rush(Stalling(), rush, clock)  # type: ignore[arg-type]

    monkeypatch.setattr("ticketing.cli.commands.bench._run", run)
    monkeypatch.setattr("ticketing.operate.local.bench_rush.backlog", lambda _: len(errors))
    code, out, err = run_cli("bench", "--rate", "10", "--time", "1")
    assert code == 0
    assert out.splitlines()[:6] == [
        "5 callers arrived, and 1 per second were served",
        "  served                    1   20.0%",
        "  timed out                 1   20.0%",
        "  refused as busy           1   20.0%",
        "  told of an outage         1   20.0%",
        "  failed: denied            1   20.0%",
    ]
    assert "fell behind: of 10 callers, it skipped 5 and started 4 over 50 ms late" in err
    assert "did not get the planned load: 4 of 5 callers were delayed or refused inside this process" in err


@pytest.mark.parametrize(
    ("options", "timeouts", "suggested"),
    [
        ("--keys 4", 1760, "5"),
        ("--keys 4 --max-waiting 50", 1760, "5"),
        ("--keys 400", 1760, "1"),
        ("--keys 4 --max-waiting 5", 1760, None),
        ("--keys 4", 240, None),
        ("--keys 4 --wait 0", 1760, None),
        ("", 1760, None),
    ],
)
def test_a_rush_suggests_a_limit_only_where_it_would_help(
    fake_admin, run_cli, monkeypatch, options, timeouts, suggested
) -> None:
    async def run(_, rush, **__):
        arrivals = {"started": 240 + timeouts, "behind": False, "held_back": 0}
        stats = {"pairs": 240, "pairs_per_s": 20, "failures": {"timeout": timeouts}, "arrivals": arrivals}
        return rush._asdict() | stats | {"acquire_ms": None, "release_ms": None}

    monkeypatch.setattr("ticketing.cli.commands.bench._run", run)
    code, _, err = run_cli("bench", "--rate", "200", *options.split())
    assert (code, re.findall(r"Add --max-waiting (\d+)", err)) == (0, [suggested] if suggested else [])


@pytest.mark.process
def test_a_limited_rush_on_a_real_node_refuses_instead_of_timing_out(run_cli: RunCli) -> None:
    rush = ["--rate", "100", "--wait", "60", "--keys", "1", "--hold", "0.3", "--time", "0.3"]
    with TemporaryNode() as node:
        code, out, _ = run_cli("bench", *rush, "--max-waiting", "1", "--config", str(node.config))
    assert code == 0
    assert re.search(r"over --max-waiting +[1-9]\d* .*\n  timed out +0 ", out)


async def test_callers_that_the_library_cannot_send_count_as_held_back() -> None:
    with socket.create_server(("127.0.0.1", 0)) as silent:
        async with TicketBroker.connect(f"127.0.0.1:{silent.getsockname()[1]}") as broker:
            # The rush begins within milliseconds, possibly before the broker's thread has queued any of its calls.
            earlier = asyncio.gather(*(broker.lock("k").acquire() for _ in range(10)), return_exceptions=True)
            async with asyncio.timeout(30):
                while backlog(broker) < 10:  # noqa: ASYNC110 - the library has no event for this
                    await asyncio.sleep(0.01)
            stats = await run_rush(broker, Rush(100, 0.5, 1, 0.2, 0), itertools.count(0, 10 * MS).__next__)
        await earlier
    assert stats["arrivals"]["held_back"] > 0 == stats["pairs"]


@pytest.mark.process
def test_a_rush_on_a_real_node_accounts_for_every_caller(run_cli: RunCli) -> None:
    rush = ["--rate", "100", "--wait", "0", "--keys", "1", "--hold", "1", "--time", "0.3"]
    with TemporaryNode() as node:
        code, out, _ = run_cli("bench", *rush, "--config", str(node.config), "--json")
    stats = json.loads(out)
    assert (code, stats["arrivals"]["planned"], set(stats["failures"])) == (0, 30, {"timeout"})
    assert stats["pairs"] + stats["failures"]["timeout"] == stats["arrivals"]["started"]
    assert stats["arrivals"]["held_back"] == 0
