"""The client and the quick commands load no more modules than in the last release.

Imports take most of their time, and a `lazy` import turns eager without a warning when an annotation is evaluated.
"""

import os
import subprocess
import sys
import sysconfig

import pytest

from tests.support.cluster import PROJECT, checkout
from tests.support.releases import LAST_RELEASE
from ticketing.operate.config.edit import set_values

pytestmark = [pytest.mark.slow, pytest.mark.process]

PROGRAMS = (
    "import ticketing",
    "import ticketing.client",
    "import ticketing.fencing",
    "from ticketing import TicketBroker\nwith TicketBroker.from_config() as broker, broker.lock('key'): pass",
)
COMMANDS = (
    "acquire key --limit 10",
    "run job -- true",
    "release other 1",
    "--help",
    "--version",
    "status",
    "locks list",
    "node list",
)
UNUSED = {
    "status": {"pydantic", "statistics"},
    "token list --dir .": {
        "ticketing.client",
        "ticketing.operate.credentials.rollout",
        "ticketing.operate.credentials.survey",
        "ticketing.operate.remote",
    },
}
"""Slow modules that a command must not load."""


def loaded(program, source, folder):
    """`-S` leaves out the import hook of the editable install, which loads modules that users do not."""
    done = subprocess.run(
        [sys.executable, "-S", "-c", f"import sys\n{program}\nprint(*sys.modules)"],
        cwd=folder,
        env=os.environ | {"PYTHONPATH": f"{source}{os.pathsep}{sysconfig.get_path('purelib')}"},
        capture_output=True,
        text=True,
        timeout=60,
    )
    assert done.returncode == 0, done.stderr
    return set(done.stdout.splitlines()[-1].split())


async def test_no_more_modules_than_in_the_last_release(make_cluster):
    cluster = make_cluster(1)
    for name in ("client.toml", "admin.toml"):  # 2.0 rejects the key.
        set_values(cluster.folder / name, {"cluster_id": None})
    cluster.start()
    await cluster.wait_healthy(60)
    # `release` exits with 10, because the key is not held.
    commands = (
        f"from ticketing.cli.main import main\nassert main({each.split()}) in (0, 10)" for each in COMMANDS
    )
    grown = {}
    for program in (*PROGRAMS, *commands):
        before, now = (
            loaded(program, source, cluster.folder) for source in (checkout(LAST_RELEASE), PROJECT)
        )
        if len(now) > len(before):
            grown[program] = f"{len(now) - len(before)} more, among {sorted(now - before)}"
    assert not grown, "\n".join(f"{program}: {modules}" for program, modules in grown.items())


async def test_commands_do_not_load_what_only_others_use(make_cluster):
    cluster = make_cluster(1)
    cluster.start()
    await cluster.wait_healthy(60)
    for command, unused in UNUSED.items():
        program = f"from ticketing.cli.main import main\nassert main({command.split()}) == 0"
        assert not loaded(program, PROJECT, cluster.folder) & unused, command


def test_guard_of_a_job_does_not_load_typing(tmp_path):
    """The guard is a second interpreter, and the job waits for it."""
    assert "typing" not in loaded("import ticketing.cli.locking.job_guard", PROJECT, tmp_path)
