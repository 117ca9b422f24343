"""A job under `ticketing run` still gets the signals and the locale that version 1.3 gave it."""

import os
import subprocess
import sys

import pytest

from tests.support.cli_process import TIMEOUT_S, Ticketing, command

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
