"""`ticketing-client` installs without dependencies in each documented way, and works away from the checkout."""

import json
import shutil
import subprocess
import sys
import tomllib

import pytest

from tests.own_network import shared_network
from tests.source_tree import PROJECT, copy_sources
from ticketing import __version__
from ticketing.testing import TemporaryNode

APPLICATION = """
import sys, saro_ticketing, ticketing, ticketing.fencing
assert ticketing.__file__.startswith(sys.prefix), ticketing.__file__
with ticketing.TicketBroker.from_config() as broker, broker.lock("seat", wait=20, lease=30):
    print(ticketing.__version__)
"""


def run(*command, **options):
    done = subprocess.run(command, capture_output=True, text=True, check=False, timeout=240, **options)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def pip(venv, *words):
    with shared_network():
        return run(sys.executable, "-m", "pip", "--python", venv / "bin/python", *words, cwd=venv)


@pytest.fixture
def checkout(tmp_path):
    root = tmp_path / "checkout"
    copy_sources(root, "clients/python")
    return root


@pytest.fixture
def venv(tmp_path):
    run(sys.executable, "-m", "venv", "--without-pip", tmp_path / "venv")
    return tmp_path / "venv"


@pytest.fixture(scope="module")
def node():
    with TemporaryNode() as started:
        yield started


def from_path(checkout):
    return str(checkout / "clients/python")


def from_git(checkout):
    author = ("-c", "user.name=test", "-c", "user.email=test@example.com")
    for words in (("init",), ("add", "."), (*author, "commit", "-m", "Release")):
        run("git", *words, cwd=checkout)
    return f"ticketing-client @ git+file://localhost{checkout}#subdirectory=clients/python"


def assert_only_the_client_is_installed(venv):
    listed = json.loads(pip(venv, "list", "--format=json"))
    assert listed == [{"name": "ticketing-client", "version": __version__}]
    pip(venv, "check")


def assert_locks(venv, node):
    options = {"cwd": venv, "env": {"TICKETING_CONFIG": str(node.config)}}
    assert run(venv / "bin/python", "-c", APPLICATION, **options) == f"{__version__}\n"
    assert run(venv / "bin/ticketing", "run", "job", "--", "/bin/echo", "ran", **options) == "ran\n"


@pytest.mark.slow
@pytest.mark.parametrize("requirement", [from_path, from_git])
def test_a_requirements_file_installs_only_the_client(checkout, venv, node, requirement):
    (venv / "requirements.txt").write_text(requirement(checkout))
    pip(venv, "install", "--no-compile", "-r", "requirements.txt")
    shutil.rmtree(checkout)
    assert_only_the_client_is_installed(venv)
    assert_locks(venv, node)


@pytest.mark.slow
def test_the_wheel_shares_its_files_with_the_server_and_works_alone(checkout, venv, node):
    pip(venv, "wheel", checkout / "clients/python")
    client = f"ticketing_client-{__version__}-py3-none-any.whl"
    pip(venv, "install", "--no-compile", "--no-deps", checkout, client)
    shutil.rmtree(checkout)
    records = (path.read_text().splitlines() for path in venv.glob("lib/*/site-packages/*/RECORD"))
    one, other = ({line for line in lines if line.startswith(("ticketing/", "saro_"))} for lines in records)
    assert one == other
    assert_locks(venv, node)

    pip(venv, "uninstall", "--yes", "ticketing-server")
    assert not list(venv.glob("lib/*/site-packages/ticketing/__init__.py"))
    pip(venv, "install", "--no-compile", "--force-reinstall", client)
    assert_only_the_client_is_installed(venv)
    assert_locks(venv, node)


def test_the_crate_has_the_same_version():
    crate = tomllib.loads((PROJECT / "clients/rust/Cargo.toml").read_text())["package"]
    assert crate["version"] == __version__, "set the version in clients/rust/Cargo.toml and run `cargo check`"
