"""A job under `ticketing run` gets its caller's signals and locale, and the caller gets the job's output."""

import os
import subprocess
import sys
import time

import pytest

from tests.support.cli_process import TIMEOUT_S, Ticketing, command
from tests.support.waiting import until_sync
from ticketing import TicketBroker

WORKER = """
import os, signal
os.setsid()
signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGTERM})
print("ready", flush=True)
patience_s = 30
while signal.sigtimedwait({signal.SIGTERM}, patience_s):
    print("TERM", flush=True)
    patience_s = 0.5
"""
"""Leaves its process group, and reports each SIGTERM. A stall can only hide a second one."""


@pytest.mark.process
def test_a_nested_job_with_a_clean_environment_gets_one_sigterm(ticketing_node, tmp_path):
    options = ("--config", ticketing_node.config, "--lease", 200, "--grace", 60, "--")
    job = ["sh", "-c", 'trap : TERM; "$@"; true', "sh", sys.executable, "-S", "-c", WORKER]
    inner = ["env", "-i", f"PATH={os.defpath}", *command("run", f"{tmp_path.name}/in", *options, *job)]
    # The shell exits on SIGTERM, so the outer command stops the rest. Only that command signals the inner one.
    outer = command("run", tmp_path.name, *options, "sh", "-c", 'setsid "$@"; true', "sh", *inner)
    with subprocess.Popen(
        outer,
        env=Ticketing().environment,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        text=True,
        start_new_session=True,
    ) as process:
        try:
            assert process.stdout.readline() == "ready\n"
            process.terminate()
            assert process.communicate(timeout=3 * TIMEOUT_S)[0] == "TERM\n"
        finally:
            process.kill()


READERS_OF_STDERR = {
    "variable": 'version=$("$@" echo 1.2.3 2>&1); echo "$version"',
    "filter": '"$@" echo 1.2.3 2>&1 | head -n 1',
}


@pytest.mark.process
def test_scripts_in_ci_read_only_their_jobs_output_after_a_wait(ticketing_node, tmp_path):
    key, ticketing = tmp_path.name, Ticketing(ticketing_node.config)
    run = command("run", key, "--wait", "1m", "--")
    options = {"env": ticketing.environment | {"CI": "true"}, "cwd": tmp_path, "stdout": subprocess.PIPE}
    with TicketBroker.from_config(ticketing_node.config) as broker:
        with broker.acquire_sync(key, wait=5, lease=60, min_work_budget=0):
            scripts = {
                name: subprocess.Popen(["sh", "-ec", script, "sh", *run], text=True, **options)
                for name, script in READERS_OF_STDERR.items()
            }
            until_sync(lambda: broker.inspect_sync(key).waiting == len(scripts))
            time.sleep(1.5)  # On a terminal, `run` names the holder after a second.
        found = {
            name: (each.communicate(timeout=TIMEOUT_S)[0], each.returncode) for name, each in scripts.items()
        }
    assert found == dict.fromkeys(scripts, ("1.2.3\n", 0))


WITHOUT_PROC = """
import pathlib
from ticketing.cli.locking.child import inherited_environment
def missing(path):
    raise FileNotFoundError(path)
pathlib.Path.read_bytes = missing
print(inherited_environment().get("LC_CTYPE"))
"""
UTF8 = "UTF-8" if sys.platform == "darwin" else "C.UTF-8"


@pytest.mark.parametrize(
    "variables", [{}, {"LANG": "C"}, {"LC_CTYPE": UTF8}, {"LC_CTYPE": UTF8, "PYTHONUTF8": "1"}], ids=str
)
def test_a_job_gets_the_callers_locale_without_proc(variables):
    seen = subprocess.check_output([sys.executable, "-c", WITHOUT_PROC], env=variables, text=True)
    assert seen == f"{variables.get('LC_CTYPE')}\n"
