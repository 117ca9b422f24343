"""The search for new seeds. Most tests give it stand-ins for runs, which end at once or misbehave."""

import itertools
import os
import re
import signal
import subprocess
import sys
import time

import pytest

from tests.sim.search import __main__ as command
from tests.sim.search import search, worker
from tests.sim.search.families import FAMILIES, RESERVED, STARTS, Family, Outcome
from tests.sim.search.search import Search

FIRST = 10


def passes(_seed):
    return Outcome("", {"grants": 2})


def fails(_seed):
    return Outcome("Violation: one holder: a and b", {})


def raises(_seed):
    raise KeyError("harness")


def dies(_seed):
    os.kill(os.getpid(), signal.SIGKILL)


def hangs(_seed):
    time.sleep(3600)


def fills_the_memory(_seed):
    return Outcome("", {"bytes": len(bytes(worker.MEMORY_BYTES))})


def names_its_process(_seed):
    return Outcome("", {str(os.getpid()): 1})


def interrupts_at_the_third_seed(seed):
    if seed == FIRST + 2:
        os.kill(os.getppid(), signal.SIGINT)
        hangs(seed)
    return passes(seed)


def family(run, share=1):
    return Family(run.__name__, share, FIRST, run, "tests.example")


def search_until(families, done, jobs=1):
    """End by a condition and not by the clock, so that the machine's speed does not matter."""
    found = Search(families, 0)
    found.on_progress = lambda: done(found) and found.interrupt()
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(search, "PROGRESS_S", -1)
        found.run(minutes=1, jobs=jobs)
    return found


@pytest.fixture
def run_command(monkeypatch):
    def run(run_seed, *words, minutes=1e-9):
        monkeypatch.setattr(command, "FAMILIES", [family(run_seed)])
        return command.main(["--minutes", str(minutes), "--jobs", "1", *map(str, words)])

    return run


def test_each_search_has_another_start_and_prints_how_to_repeat_it(run_command, capsys):
    assert [run_command(passes) for _ in range(2)] == [0, 0]
    one, other = map(int, re.findall(r"with --start (\d+)", capsys.readouterr().out))
    assert one != other
    assert run_command(passes, "--start", one) == 0
    assert f"from seed {FIRST + one}\n           2 grants\n1 runs, 0 failed\n" in capsys.readouterr().out


@pytest.mark.parametrize("start", [-1, STARTS])
def test_a_start_outside_the_families_is_refused(run_command, capsys, start):
    with pytest.raises(SystemExit, match="2"):
        run_command(passes, "--start", start)
    assert "--start must be from 0 to" in capsys.readouterr().err


def test_a_failure_exits_with_1_and_says_how_to_replay_it(run_command, capsys):
    assert run_command(fails, "--start", 0) == 1
    assert capsys.readouterr().out.splitlines()[-3:] == [
        "FAILED fails seed 10: Violation: one holder: a and b",
        "  Replay: python -m tests.example --seed 10",
        "1 runs, 1 failed",
    ]


def test_ctrl_c_reports_only_the_runs_that_ended(run_command, capsys):
    former = signal.signal(signal.SIGINT, signal.default_int_handler)  # A background job ignores it.
    try:
        assert run_command(interrupts_at_the_third_seed, "--start", 0, minutes=1) == 128 + signal.SIGINT
    finally:
        signal.signal(signal.SIGINT, former)
    assert capsys.readouterr().out.endswith("2 runs, 0 failed\n")


@pytest.mark.parametrize(
    ("run", "text"),
    [
        (raises, "Crashed: KeyError('harness')"),
        (dies, "Crashed: the run's process ended with status -9"),
        (hangs, "Stuck: the run did not end within 0 s"),
        pytest.param(
            fills_the_memory,
            "Crashed: MemoryError()",
            marks=pytest.mark.skipif(sys.platform != "linux", reason="only Linux enforces the limit"),
        ),
    ],
)
def test_a_broken_run_is_a_failure_and_the_search_goes_on(run, text, monkeypatch):
    if run is hangs:
        monkeypatch.setattr(worker, "STUCK_S", 0)
    found = search_until([family(run)], lambda found: len(found.failures) == 2)
    assert [(each.seed, each.text) for each in found.failures] == [(10, text), (11, text)]


def test_a_frequent_failure_ends_the_search(monkeypatch):
    monkeypatch.setattr(search, "FAILURES_MAX", 3)
    assert len(search_until([family(fails)], lambda _found: False).failures) == 3


def test_a_process_is_replaced_before_a_leak_can_grow(monkeypatch):
    monkeypatch.setattr(worker, "RUNS_MAX", 2)
    each = family(names_its_process)
    found = search_until([each], lambda found: found.totals[each].runs == 6)
    assert list(found.totals[each].exercised.values()) == [2, 2, 2]


def test_the_next_run_goes_to_the_family_that_has_used_the_least_of_its_share():
    small, large = family(passes, share=1), family(names_its_process, share=3)
    found = Search([small, large], 0)
    found.totals[small].spent_s, found.totals[large].spent_s = 100, 200
    found.run(minutes=1e-9, jobs=1)
    assert (found.totals[small].runs, found.totals[large].runs) == (0, 1)


def test_no_start_comes_near_the_seeds_of_the_simulators_next_family():
    firsts = sorted(each.first_seed for each in FAMILIES if each.program == "tests.sim")
    assert all(first + 2 * STARTS < following for first, following in itertools.pairwise(firsts))


@pytest.mark.slow
def test_every_family_runs_and_has_a_program_that_replays_it():
    found = Search([each._replace(first_seed=each.first_seed - RESERVED) for each in FAMILIES], 0)
    found.run(minutes=1e-9, jobs=len(FAMILIES))
    assert not found.failures
    assert all(totals.runs == 1 and totals.exercised.total() for totals in found.totals.values())
    for program in {each.program for each in FAMILIES}:
        subprocess.run([sys.executable, "-m", program, "--seed", "0"], check=True, capture_output=True)
