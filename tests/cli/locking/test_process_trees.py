"""However a job is stopped, none of its processes is left once a rival holds the key.

Every process of a job inherits one pipe as its standard output, which identifies it wherever it moves.
Set TICKETING_TESTS_TREE_SEEDS to run more than the first seed.
"""

import contextlib
import os
import random
import select
import signal
import subprocess
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from tests.support.cli_process import TIMEOUT_S, Ticketing, command, on_terminal
from tests.support.waiting import until_sync
from ticketing.cli.locking.process_tree import descendants
from ticketing.testing import TemporaryNode

pytestmark = pytest.mark.process

SEEDS = range(int(os.environ.get("TICKETING_TESTS_TREE_SEEDS", "1")))
STARTS = (
    "{} &",
    "({} &)",  # an orphan
    "timeout 100 {} &",  # its own process group
    "setsid {} &",
    "(setsid {} &)",  # a daemon
    "env -i nohup {} &",
)
ENDINGS = (
    "exec sleep 100",
    "trap '' TERM INT HUP; exec sleep 100",
    "trap 'setsid sleep 100 & exit' TERM; sleep 100 & wait",
    "trap '' TERM; for n in $(seq 500); do (setsid sleep 1 &); sleep 0.2; done",
    "kill -STOP $$",
)


def write_tree(folder, rng, name="job", depth=0):
    """Write a script that starts a random tree of scripts, and return how many there are."""
    count, lines = 1, []
    for number in range(rng.randint(2 if depth == 0 else 0, 3 - depth)):
        count += write_tree(folder, rng, f"{name}{number}", depth + 1)
        lines.append(rng.choice(STARTS).format(f"/bin/sh {name}{number}"))
    ending = rng.choice(ENDINGS) if depth else "echo $$ $PPID > ids; exec sleep 100"
    (folder / name).write_text("\n".join([*lines, "echo >> started", ending, ""]))
    return count


class Run:
    """`ticketing run` with a job whose processes have all started."""

    def __init__(self, node, key, process, keyboard, ids):
        self.node, self.key, self.process, self.keyboard = node, key, process, keyboard
        self.first, self.guard = map(int, ids.split())

    def kill_namesakes(self):
        """What `pkill -9 -f ticketing` would do to this run."""
        for pid in [*descendants(self.process.pid), self.process.pid]:
            with contextlib.suppress(OSError):
                if "ticketing" in Path(f"/proc/{pid}/cmdline").read_text():
                    os.kill(pid, signal.SIGKILL)

    def kill_session(self):
        for pid in [*descendants(self.process.pid), self.process.pid]:
            with contextlib.suppress(ProcessLookupError):
                if os.getsid(pid) == self.process.pid:
                    os.kill(pid, signal.SIGKILL)

    def interrupt(self):
        if self.keyboard is None:
            self.process.send_signal(signal.SIGINT)
        else:
            os.write(self.keyboard, b"\x03")


# The options, the action, and the exit status of `run`.
STOPS = {
    "max-time": ("--max-time 3", None, 124),
    "lease ends": ("--no-extend --lease 4", None, 11),
    "sigterm": ("", lambda run: run.process.terminate(), 143),
    "sighup": ("", lambda run: run.process.send_signal(signal.SIGHUP), 129),
    "ctrl-c": ("", Run.interrupt, -signal.SIGINT),
    "job killed": ("", lambda run: os.kill(run.first, signal.SIGKILL), 137),
    "guard killed": ("", lambda run: os.kill(run.guard, signal.SIGKILL), 137),
    "run killed": ("--lease 4", lambda run: run.process.kill(), -signal.SIGKILL),
    "run dies by sigalrm": (
        "--lease 4",
        lambda run: run.process.send_signal(signal.SIGALRM),
        -signal.SIGALRM,
    ),
    "group killed": ("--lease 4", lambda run: os.killpg(run.process.pid, signal.SIGKILL), -signal.SIGKILL),
    "session killed": ("--lease 4", Run.kill_session, -signal.SIGKILL),
    "killed by name": ("--lease 4", Run.kill_namesakes, -signal.SIGKILL),
    "run suspended": ("--lease 4", lambda run: run.process.send_signal(signal.SIGSTOP), 11),
    "group suspended": ("--lease 4", lambda run: os.killpg(run.process.pid, signal.SIGSTOP), 11),
    "revoked": ("--lease 4", lambda run: run.node.expire(run.key), 11),
}


@contextlib.contextmanager
def without_terminal(words, **popen):
    with subprocess.Popen(words, stdin=subprocess.DEVNULL, start_new_session=True, **popen) as process:
        try:
            yield process, None
        finally:
            process.kill()


def stop_a_random_tree(node, broker, folder, seed, stop, terminal):
    options, act, status = STOPS[stop]
    key = f"{seed}/{stop}/{terminal}".replace(" ", "-")
    folder = folder / key
    folder.mkdir(parents=True)
    count = write_tree(folder, random.Random(key))
    started, ids = folder / "started", folder / "ids"
    started.touch(), ids.touch()
    alive, held_by_job = os.pipe()
    with (
        watched(alive),
        (folder / "log").open("w") as log,
        (on_terminal if terminal else without_terminal)(
            command("run", key, "--grace", "0.3", *options.split(), "--", "/bin/sh", "job"),
            cwd=folder,
            env=Ticketing(node.config).environment,
            stdout=held_by_job,
            stderr=log,
        ) as (process, keyboard),
    ):
        os.close(held_by_job)
        until_sync(started.read_text)
        if act is not None:
            until_sync(lambda: len(started.read_text()) == count and ids.read_text())
            act(Run(node, key, process, keyboard, ids.read_text()))
        if stop == "revoked":
            process.wait(TIMEOUT_S)  # A revocation frees the key before its holder knows.
        with broker.lock(key, wait=TIMEOUT_S):
            survivors = [pid for pid in writers(alive) if pid != process.pid]
        if "suspended" in stop:
            os.killpg(process.pid, signal.SIGCONT)
        found = (survivors, process.wait(TIMEOUT_S))
        assert found == ([], status), (key, (folder / "log").read_text())
        assert "suspended" not in stop or "was suspended" in (folder / "log").read_text(), key
        assert "suspended" not in stop or "--grace" in (folder / "log").read_text(), key
        assert select.select([alive], [], [], TIMEOUT_S)[0], key


def writers(pipe):
    """List the processes that have the pipe as standard output, other than guards."""
    found = []
    for process in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):
            ours = (process / "fd/1").readlink().name == f"pipe:[{os.fstat(pipe).st_ino}]"
            if ours and (process / "comm").read_text() != "job_guard\n":
                found.append(int(process.name))
    return found


@contextlib.contextmanager
def watched(pipe):
    """Close the pipe afterwards, and kill what a failed case left behind."""
    try:
        yield
    finally:
        for pid in writers(pipe):
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        os.close(pipe)


@pytest.mark.parametrize("terminal", [False, True], ids=["cron", "terminal"])
@pytest.mark.parametrize("seed", SEEDS)
def test_no_process_survives_once_a_rival_holds_the_key(tmp_path, seed, terminal):
    # The cases mostly wait for leases, so several run at once.
    with TemporaryNode() as node, ThreadPoolExecutor(5) as pool:
        broker = node.broker()
        cases = [
            pool.submit(stop_a_random_tree, node, broker, tmp_path, seed, stop, terminal) for stop in STOPS
        ]
        for case in cases:
            case.result()
