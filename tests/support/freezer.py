"""A pytest plugin that imitates a stalling machine, to find the tests that depend on its speed.

Each worker starts a freezer process, which stops the worker and its descendants for a second at random moments.
See "Stalls" in tests/README.md. Use it with xdist, because a shell takes a frozen pytest for a suspended job.
"""

import contextlib
import os
import random
import select
import signal
import subprocess
import sys
import time
from pathlib import Path

import pytest

from ticketing.cli.locking.process_tree import descendants

FREEZE_S = 1.0
APART_S = 4.0
"""The least time between two freezes of one test, so that it meets stalls and not a machine that hardly runs."""

_freezer = pytest.StashKey[subprocess.Popen]()


def pytest_addoption(parser):
    parser.addoption(
        "--freeze-after", type=float, default=1.0, help="mean seconds from a test's start to its first freeze"
    )


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item):
    config = item.config
    if _freezer not in config.stash:
        config.stash[_freezer] = freezer = subprocess.Popen(
            [sys.executable, "-m", __name__, str(config.option.freeze_after)],
            cwd=config.rootpath,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            bufsize=0,
            process_group=0,  # Ctrl-C must not end it during a freeze.
        )
        config.add_cleanup(freezer.communicate)
        freezer.stdout.read(1)
    config.stash[_freezer].stdin.write(b".")
    return (yield)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item):
    report = yield
    freezes = item.config.stash[_freezer].stdout
    report.freezes = len(freezes.read(4096)) if select.select([freezes], [], [], 0)[0] else 0
    return report


def pytest_terminal_summary(terminalreporter):
    reports = [
        each for kind in terminalreporter.stats.values() for each in kind if getattr(each, "freezes", 0)
    ]
    freezes, tests = sum(each.freezes for each in reports), len({each.nodeid for each in reports})
    terminalreporter.write_line(f"{freezes} freezes of {FREEZE_S:g} s in {tests} tests")


def _freeze(worker):
    """Stop parents first and continue them last, so that none of them sees a stopped child."""
    with contextlib.ExitStack() as thaw:

        def stop(pid):
            with contextlib.suppress(FileNotFoundError, ProcessLookupError):
                # A process that the test has paused must stay paused.
                if "\nState:\tT" not in Path(f"/proc/{pid}/status").read_text():
                    os.kill(pid, signal.SIGSTOP)
                    thaw.enter_context(contextlib.suppress(ProcessLookupError))
                    thaw.callback(os.kill, pid, signal.SIGCONT)

        stop(worker)
        for pid in descendants(worker, skip=[os.getpid()]):
            stop(pid)
        os.write(1, b".")
        time.sleep(FREEZE_S)


def _serve(mean_s):
    """Read a byte at the start of each test. Write one when ready, and one for each freeze."""
    worker, wait_s = os.getppid(), None
    os.write(1, b".")
    while os.getppid() == worker:
        if not select.select([0], [], [], wait_s)[0]:
            _freeze(worker)
            wait_s = APART_S + random.expovariate(1 / mean_s)
        elif os.read(0, 4096):
            wait_s = random.expovariate(1 / mean_s)
        else:
            return


if __name__ == "__main__":
    _serve(float(sys.argv[1]))
