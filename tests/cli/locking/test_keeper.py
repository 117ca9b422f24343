"""`acquire --extend --max-time` against real nodes. `keeper.py` states the invariants."""

import contextlib
import errno
import json
import os
import select
import shutil
import signal
import subprocess
import sys
import time
from pathlib import Path
from unittest import mock

import pytest

from tests.support.cli_process import TIMEOUT_S, Ticketing, alive, command, full_pipe, on_terminal
from tests.support.source_tree import PROJECT
from tests.support.waiting import until_sync
from ticketing import TicketBroker
from ticketing.cli.locking.keeper import _open_descriptors

pytestmark = pytest.mark.process

LEASE_S = 4
KEEP = ("--extend", "--max-time", "2m", "--lease", str(LEASE_S))


def processes_of(key):
    """List the living commands that name the key."""
    found = []
    for process in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):
            if key.encode() in (process / "cmdline").read_bytes().split(b"\0") and alive(process.name):
                found.append(int(process.name))
    return found


def until_gone(key):
    until_sync(lambda: not processes_of(key), "no process remains")


@pytest.fixture
def key():
    """A key that no other process of this machine has in its command line."""
    key = f"staging-{os.getpid()}-{time.monotonic_ns()}"
    yield key
    for pid in processes_of(key):
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)


@pytest.fixture
def ticketing(standalone):
    return Ticketing(standalone.config)


@pytest.fixture
def inspect(standalone, key):
    with TicketBroker.from_config(standalone.config) as broker:
        yield lambda: broker.inspect_sync(key)


@pytest.fixture
def rival(ticketing, key):
    """Hold the key, and return the function that releases it."""
    token = ticketing.ok("acquire", key, "--lease", "250", "--note", "pipeline-41")
    return lambda: ticketing.ok("release", key, token)


def test_locks_permits_and_read_locks_outlast_their_lease_until_the_release(ticketing, key):
    modes = {key: (), f"{key}/pool": ("--limit", "1"), f"{key}/read": ("--shared",)}
    grants = [json.loads(ticketing.ok("acquire", name, *KEEP, *modes[name], "--json")) for name in modes]
    assert [set(grant) - {"key", "token", "domain", "lease_seconds"} for grant in grants] == [
        set(),
        {"slot", "slots", "weight"},
        set(),
    ]
    time.sleep(1.5 * LEASE_S)
    for grant in grants:
        assert len(processes_of(grant["key"])) == 1
        assert ticketing.ok("release", grant["key"], grant["token"]) == "released"
    for name in modes:
        until_gone(name)


def test_revocation_ends_the_keeper(ticketing, key):
    token = ticketing.ok("acquire", key, *KEEP)
    ticketing.ok("locks", "revoke", key, token, "--reason", "test", "--yes")
    until_gone(key)
    assert ticketing.run("extend", key, token)[0] == 10


def test_max_time_ends_the_keeper_and_then_the_lock(ticketing, key, inspect):
    began_s = time.monotonic()
    ticketing.ok("acquire", key, "--extend", "--max-time", "3", "--lease", "2")
    until_gone(key)
    assert time.monotonic() - began_s >= 3
    until_sync(lambda: not inspect().holders)


@pytest.mark.parametrize("number", [None, signal.SIGTERM], ids=["max-time", "sigterm"])
def test_keeper_leaves_the_last_lease_to_a_step_that_may_be_running(ticketing, key, number):
    token = ticketing.ok("acquire", key, "--extend", "--max-time", "2m" if number else "1", "--lease", "250")
    if number:
        os.kill(*processes_of(key), number)
    until_gone(key)
    ticketing.ok("release", key, token)


def test_key_is_free_one_lease_after_the_keeper_dies(ticketing, key, inspect):
    ticketing.ok("acquire", key, *KEEP)
    os.kill(*processes_of(key), signal.SIGKILL)
    assert all(holder.lease_left_s <= LEASE_S + 0.1 for holder in inspect().holders)
    until_sync(lambda: not inspect().holders)


def test_keeper_has_no_descriptor_of_the_caller_and_survives_the_end_of_its_step(ticketing, key):
    reader, writer = os.pipe()
    options = {"pass_fds": [writer], "stdin": writer, "start_new_session": True}
    with open(reader, "rb") as pipe, ticketing.start("acquire", key, *KEEP, **options) as step:  # noqa: PTH123
        os.close(writer)
        token, err = step.communicate(timeout=TIMEOUT_S)
        assert (step.returncode, err) == (0, "")
        assert select.select([pipe], [], [], 0)[0]
    (keeper,) = processes_of(key)
    assert step.pid not in (os.getsid(keeper), os.getpgid(keeper))
    ticketing.ok("release", key, token.strip())


def test_descriptors_are_found_on_a_system_that_does_not_list_them():
    with mock.patch("os.listdir", side_effect=FileNotFoundError), Path(os.devnull).open() as file:
        assert {0, 1, 2, file.fileno()} <= _open_descriptors()


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGHUP, signal.SIGINT, signal.SIGKILL])
def test_signal_during_the_wait_leaves_nothing_behind(ticketing, key, inspect, rival, number):
    with ticketing.start("acquire", key, "--wait", "1h", *KEEP) as step:
        until_sync(lambda: inspect().waiting)
        step.send_signal(number)
        out, err = step.communicate(timeout=TIMEOUT_S)
    assert (step.returncode, out) == (
        -number if number in (signal.SIGINT, signal.SIGKILL) else 128 + number,
        "",
    )
    cause = "the command was killed" if number == signal.SIGKILL else f"received {number.name}"
    assert err == f"error: {cause} while waiting for the lock\n"
    until_gone(key)
    until_sync(lambda: not inspect().waiting)
    rival()
    assert not inspect().holders


def test_ctrl_c_counts_as_one_signal(ticketing, key, inspect, rival):
    words = command("acquire", key, "--wait", "1h", *KEEP)
    with on_terminal(words, env=ticketing.environment, stderr=subprocess.PIPE, text=True) as (step, keyboard):
        until_sync(lambda: inspect().waiting)
        os.write(keyboard, b"\x03")
        assert "received SIGINT while waiting" in step.communicate(timeout=TIMEOUT_S)[1]
    assert (step.returncode, processes_of(key)) == (-signal.SIGINT, [])


def test_ignored_signals_stay_ignored_and_hide_no_exit_code(ticketing, key, inspect, rival):
    def ignore():
        for number in (signal.SIGHUP, signal.SIGCHLD):
            signal.signal(number, signal.SIG_IGN)

    with ticketing.start("acquire", key, "--wait", "1h", *KEEP, preexec_fn=ignore) as step:
        until_sync(lambda: inspect().waiting)
        step.send_signal(signal.SIGHUP)
        step.terminate()
        assert step.wait(TIMEOUT_S) == 143


def test_timeout_is_reported_once_and_as_by_plain_acquire(ticketing, key, rival):
    code, out, err = ticketing.run("acquire", key, "--wait", "0", *KEEP, "--json")
    assert (code, json.loads(out)["error"]["code"], err.count("pipeline-41")) == (3, "not_acquired", 1)
    assert len(processes_of(key)) == 0


def test_lock_is_released_if_the_caller_dies_before_the_token_is_printed(ticketing, key, inspect, rival):
    words = [
        "sh",
        "-c",
        'token=$("$@")',
        "sh",
        *command("acquire", key, "--wait", "1h", *KEEP, "--lease", 250),
    ]
    with subprocess.Popen(words, env=ticketing.environment) as shell:
        until_sync(lambda: inspect().waiting)
        shell.kill()
    rival()
    until_gone(key)
    assert not inspect().holders


def test_lock_is_released_if_the_command_dies_while_the_token_is_printed(ticketing, key, inspect):
    reader, writer = full_pipe()
    with open(reader, "rb") as pipe:  # noqa: PTH123
        with ticketing.start("acquire", key, *KEEP, "--lease", 250, stdout=writer) as step:
            os.close(writer)
            until_sync(lambda: inspect().holders)
            step.kill()
        pipe.read()
    until_gone(key)
    assert not inspect().holders


def test_lock_is_released_if_standard_output_is_closed(ticketing, key, inspect):
    words = ["sh", "-c", 'exec "$@" >&-', "sh", *command("acquire", key, *KEEP, "--lease", 250)]
    done = subprocess.run(words, env=ticketing.environment, capture_output=True, text=True, timeout=TIMEOUT_S)
    assert (done.returncode, done.stderr.startswith("error: cannot write the result: ")) == (1, True)
    assert (processes_of(key), inspect().holders) == ([], ())


def test_command_fails_if_its_keeper_is_killed_during_the_wait(ticketing, key, inspect, rival):
    with ticketing.start("acquire", key, "--wait", "1h", *KEEP) as step:
        until_sync(lambda: inspect().waiting)
        os.kill(*set(processes_of(key)) - {step.pid}, signal.SIGKILL)
        out, err = step.communicate(timeout=TIMEOUT_S)
    assert (step.returncode, out, "killed by signal 9" in err) == (1, "", True)


def test_client_only_install_with_a_token_from_a_pipe(ticketing, standalone, key):
    # -S hides site-packages.
    script = f'"$0" -S -m ticketing acquire "$@" --token-file <(echo {standalone.cluster.client_token})'
    environment = ticketing.environment | {"PYTHONPATH": str(PROJECT)}
    words = ["bash", "-c", script, sys.executable, key, *KEEP]
    token = subprocess.check_output(words, env=environment, text=True, timeout=TIMEOUT_S)
    assert len(processes_of(key)) == 1
    ticketing.ok("release", key, token.strip())


def test_nothing_is_locked_if_the_system_cannot_fork(run_cli, standalone, key, inspect, monkeypatch):
    def refuse():
        raise OSError(errno.ENOSYS, "Function not implemented")

    mask = signal.pthread_sigmask(signal.SIG_BLOCK, ())
    monkeypatch.setattr(os, "fork", refuse)
    code, out, err = run_cli("acquire", key, *KEEP, "--config", str(standalone.config))
    assert (code, out, "cannot start the background process" in err) == (1, "", True)
    assert (inspect().holders, signal.pthread_sigmask(signal.SIG_BLOCK, ())) == ((), mask)


async def test_keeper_follows_a_rotated_token_and_a_new_leader(make_cluster, key, tmp_path):
    cluster = make_cluster(3)
    cluster.start()
    await cluster.wait_healthy(TIMEOUT_S)
    admin = Ticketing(cluster.folder / "client.toml")
    for name in ("old", "new"):
        admin.ok("token", "add", "--name", name, "--dir", cluster.folder)
    shutil.copy(cluster.folder / "tokens/old/client.toml", tmp_path)
    runner = Ticketing("client.toml", cwd=tmp_path)
    token = runner.ok("acquire", key, "--extend", "--max-time", "5m", "--lease", "15")
    shutil.copy(cluster.folder / "tokens/new/client.toml", tmp_path)
    admin.ok("token", "remove", "old", "--disconnect", "--yes", "--dir", cluster.folder)
    (await cluster.leader()).kill()
    await cluster.leader()
    # The new leader restarts the lease, so only a longer wait shows an extension.
    assert runner.run("acquire", key, "--wait", "17")[0] == 3
    runner.ok("release", key, token)
    until_gone(key)
