"""The results of `ticketing bench` on a terminal."""

import pytest

from tests.support.terminal import on_terminal
from ticketing.cli.commands import bench
from ticketing.common.units import SECOND
from ticketing.operate.local.bench_load import Samples, statistics

ARRIVALS = {"planned": 4, "started": 4, "late": 0, "behind": False, "held_back": 0}


def shown_for(monkeypatch, times_ns, *words):
    samples = Samples()
    samples.acquire_ns.extend(times_ns)
    samples.release_ns.extend(times_ns)
    samples.took_ns = SECOND
    samples.failures["timeout"] += 2

    async def run(*_, **__):
        return statistics(samples) | {"arrivals": ARRIVALS, "max_waiting": None}

    monkeypatch.setattr(bench, "_run", run)
    return on_terminal("bench", "--addr", "127.0.0.1:1", *words)


@pytest.mark.usefixtures("isolated")
@pytest.mark.parametrize("words", [(), ("--rate", "4")])
def test_long_waits_fit_80_columns(monkeypatch, words):
    lines = shown_for(monkeypatch, [12 * SECOND, 100 * SECOND], *words).lines
    assert lines[0].startswith("! ")
    assert max(map(len, lines)) <= 80
    assert [line.count("100,000.00") for line in lines if line.startswith("acquire ")] == [4]


@pytest.mark.usefixtures("isolated")
@pytest.mark.parametrize("words", [(), ("--rate", "4")])
def test_a_run_without_a_lock_is_marked_as_failed(monkeypatch, words):
    shown = shown_for(monkeypatch, [], *words)
    assert (shown.code, shown.lines[0][0]) == (1, "✗")
