"""The client's imports and exports."""

import subprocess
import sys
from pathlib import Path

import pytest

import saro_ticketing
import ticketing
from ticketing import client

SCRIPT = """
import sys
import {module}
heavy = {{"typer", "rich", "textual", "aiohttp", "cryptography", "msgspec", "uvloop", "tomli_w"}}
packages = {{"server", "operate", "cli", "tui", "gateway"}}
loaded = {{name.split(".")[0] for name in sys.modules}}
print(sorted(heavy & loaded), sorted(name for name in sys.modules if name.startswith("ticketing.")
      and name.split(".")[1] in packages))
"""


def test_client_imports_no_server_code_or_dependency():
    for module in ("ticketing.client", "saro_ticketing"):
        script = SCRIPT.format(module=module)
        done = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, check=True)
        assert done.stdout.strip() == "[] []", module


def test_all_three_packages_export_the_same_names():
    for name in client.__all__:
        assert getattr(saro_ticketing, name) is getattr(client, name) is getattr(ticketing, name)
    assert not hasattr(ticketing, "no_such_name")


TYPED = """
from contextlib import aclosing, closing
from ticketing import LockTimeOut, Ticket, TicketBroker

async def follow(broker: TicketBroker) -> Ticket:
    async with aclosing(broker.watch("key")) as states:
        await anext(states)
    with closing(broker.watch_sync("key")) as blocking_states, broker.lock("key"):
        next(blocking_states)
    async with broker.lock("key", confirm_release=False) as ticket:
        return ticket
"""


@pytest.mark.slow
def test_type_checker_accepts_closing_a_watch_and_rejects_a_misspelt_import():
    command = [
        sys.executable,
        "-m",
        "mypy",
        "--config-file=",
        "--strict",
        "--follow-imports=silent",
        "-c",
        TYPED,
    ]
    done = subprocess.run(command, cwd=Path(__file__).parents[2], capture_output=True, text=True)
    errors = [line for line in done.stdout.splitlines() if ": error:" in line]
    assert len(errors) == 1, done.stdout + done.stderr
    assert 'has no attribute "LockTimeOut"' in errors[0]
