"""The search for new seeds. Most tests give it stand-ins for runs, which end at once or misbehave."""

import json
import os
import signal
import subprocess
import sys
import time

import pytest

from tests.sim.search import __main__ as command
from tests.sim.search import ranges, search, worker
from tests.sim.search.families import FAMILIES, RESERVED, Family, Outcome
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
    found = Search(families, {})
    found.on_progress = lambda: done(found) and found.interrupt()
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(search, "PROGRESS_S", -1)
        found.run(minutes=1, jobs=jobs)
    return found


@pytest.fixture
def run_command(tmp_path, monkeypatch):
    monkeypatch.setattr(command, "COMMITTED", tmp_path / "committed.json")
    monkeypatch.setattr(command, "LOCAL", tmp_path / "build/local.json")

    def run(run_seed, *words, minutes=1e-9):
        monkeypatch.setattr(command, "FAMILIES", [family(run_seed)])
        return command.main(["--minutes", str(minutes), "--jobs", "1", *map(str, words)])

    return run


def test_ranges_merge_only_where_no_seed_is_missing():
    assert ranges.merged([(7, 9), (0, 3), (4, 5), (1, 2)]) == [(0, 5), (7, 9)]


def test_each_search_starts_where_the_last_one_ended(run_command, tmp_path, capsys):
    file = tmp_path / "ranges.json"
    file.write_text('{"passes": [[20, 29]], "another": [[1, 2]]}')
    assert [run_command(passes, "--ranges", file) for _ in range(2)] == [0, 0]
    assert json.loads(file.read_text()) == {"passes": [[20, 31]], "another": [[1, 2]]}
    assert "seeds 31..31\n           2 grants\n1 runs, 0 failed\n" in capsys.readouterr().out


def test_a_search_without_a_file_skips_the_committed_ranges_and_leaves_them_alone(run_command):
    command.COMMITTED.write_text('{"passes": [[10, 99]]}')
    assert [run_command(passes) for _ in range(2)] == [0, 0]
    assert ranges.load(command.LOCAL) == {"passes": [(100, 101)]}
    assert command.COMMITTED.read_text() == '{"passes": [[10, 99]]}'


def test_a_damaged_file_is_refused_and_kept(run_command, tmp_path, capsys):
    file = tmp_path / "ranges.json"
    file.write_text('{"passes": 5}')
    with pytest.raises(SystemExit, match="2"):
        run_command(passes, "--ranges", file)
    assert f"{file} is not a file of ranges" in capsys.readouterr().err
    assert file.read_text() == '{"passes": 5}'


def test_a_failure_exits_with_1_and_says_how_to_replay_it(run_command, capsys):
    assert run_command(fails) == 1
    assert capsys.readouterr().out.splitlines()[-3:] == [
        "FAILED fails seed 10: Violation: one holder: a and b",
        "  Replay: python -m tests.example --seed 10",
        "1 runs, 1 failed",
    ]


def test_ctrl_c_reports_and_records_only_the_runs_that_ended(run_command, capsys):
    former = signal.signal(signal.SIGINT, signal.default_int_handler)  # A background job ignores it.
    try:
        assert run_command(interrupts_at_the_third_seed, minutes=1) == 128 + signal.SIGINT
    finally:
        signal.signal(signal.SIGINT, former)
    assert ranges.load(command.LOCAL) == {"interrupts_at_the_third_seed": [(10, 11)]}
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
    found = Search([small, large], {})
    found.totals[small].spent_s, found.totals[large].spent_s = 100, 200
    found.run(minutes=1e-9, jobs=1)
    assert found.ranges == {small.name: [], large.name: [(10, 10)]}


def test_the_committed_ranges_belong_to_the_families():
    assert ranges.load(command.COMMITTED).keys() <= {each.name for each in FAMILIES}


@pytest.mark.slow
def test_every_family_runs_and_has_a_program_that_replays_it():
    found = Search([each._replace(first_seed=each.first_seed - RESERVED) for each in FAMILIES], {})
    found.run(minutes=1e-9, jobs=len(FAMILIES))
    assert not found.failures
    assert all(totals.runs == 1 and totals.exercised.total() for totals in found.totals.values())
    for program in {each.program for each in FAMILIES}:
        subprocess.run([sys.executable, "-m", program, "--seed", "0"], check=True, capture_output=True)
