"""The short chaos profile: three real nodes, under a minute of faults, and all checks."""

import json
import os
import signal
import subprocess
import sys
import time
from pathlib import Path

import pytest

from tests.processes.chaos.needs import need_chaos
from tests.processes.chaos.plan import SHORT
from tests.support.cluster import PROJECT, environment

pytestmark = [pytest.mark.process, pytest.mark.slow]

MINUTES = 0.65
SEED = 8
"""Its first round stops all three nodes."""
LIMIT_S = 240.0
"""It takes about a minute; more on a machine that is busy with other things."""


@pytest.fixture(autouse=True)
def _needs() -> None:
    need_chaos()


def command(folder: Path, *words: str) -> list[str]:
    return [
        sys.executable,
        "-m",
        "tests.processes.chaos",
        "--nodes",
        "3",
        "--short",
        "--folder",
        str(folder),
        *words,
    ]


def left_of(pid: int) -> list[str]:
    """Return the namespaces and processes that a run has left behind."""
    namespaces = [path.name for path in Path("/run/netns").glob(f"ticketing-test-{pid}.*")]
    processes = [
        path.parent.name
        for path in Path("/proc").glob("[0-9]*/cmdline")
        if f"ticketing-test-{pid}." in _read(path)
    ]
    return namespaces + processes


def _read(path: Path) -> str:
    try:
        return path.read_text()
    except OSError:
        return ""


def test_short_run_has_no_violation(tmp_path: Path) -> None:
    folder = tmp_path / "run"
    words = command(
        folder, "--seed", str(SEED), "--minutes", str(MINUTES), "--first", ",".join(("stop", *SHORT))
    )
    ended = subprocess.run(
        words,
        cwd=PROJECT,
        env=environment(),
        capture_output=True,
        text=True,
        timeout=LIMIT_S,
        check=False,
    )
    assert ended.returncode == 0, ended.stdout[-5000:] + ended.stderr[-5000:]
    report = json.loads((folder / "report.json").read_text())
    print(ended.stdout)
    assert report["violations"] == []
    assert report["faults"]["stop"]
    assert report["node_starts"] >= 6
    assert report["operations"]["acquire: granted"] > 100
    for method in ("lock", "lock_all", "semaphore", "reader"):
        assert report["operations"][f"{method}: granted"] > 5
    assert report["control_changes"] > 10
    assert report["fenced_writes"] > 20
    assert report["majority_could_serve_s"] > 5


def test_a_run_that_is_interrupted_leaves_nothing_behind(tmp_path: Path) -> None:
    folder = tmp_path / "run"
    run = subprocess.Popen(
        command(folder, "--minutes", "5"),
        cwd=PROJECT,
        env=environment(),
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        start_new_session=True,
    )
    try:
        deadline = time.monotonic() + LIMIT_S
        while not list(folder.glob("programs/*.jsonl")):
            assert run.poll() is None, run.communicate()[0].decode()
            assert time.monotonic() < deadline
            time.sleep(0.05)
        assert len(left_of(run.pid)) > 5
        run.send_signal(signal.SIGINT)
        said = run.communicate(timeout=60)[0].decode()
    finally:
        if run.poll() is None:
            os.kill(run.pid, signal.SIGKILL)
            run.communicate()
    assert left_of(run.pid) == []
    assert run.returncode == 130, said
    assert "Traceback" not in said
