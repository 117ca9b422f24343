"""The README and the getting-started page run unedited, for an ordinary user, from an installed wheel.

`make test-bounds` runs these tests with TESTS_LOWEST_BOUNDS set. With TESTS_DIST, they install the release's compiled
wheel, which was built as `pip install .` builds it, so that CI compiles the node only once.
"""

import os
import shutil
import signal
import tempfile
import tomllib
from pathlib import Path

import pytest

from tests.support.cluster import port_is_free
from tests.support.needs import missing
from tests.support.new_user import (
    PROJECT,
    NewUser,
    code_blocks,
    follow_getting_started,
    follow_the_readme,
    public_python,
)
from ticketing.server.shell.state_dir import running_pid
from tools.dist import COMPILED_WHEEL

pytestmark = [pytest.mark.slow, pytest.mark.process]

(INSTALL,) = (text for _, text in code_blocks("README.md") if "pip install" in text)
DEFAULT_PORTS = [first + node for first in (5225, 6225, 7225) for node in range(3)]


@pytest.fixture(scope="module")
def installed():
    with tempfile.TemporaryDirectory() as home:
        user = NewUser(Path(home), public_python())
        if os.environ.get("TESTS_LOWEST_BOUNDS"):
            bounds = tomllib.loads((PROJECT / "pyproject.toml").read_text())["project"]["dependencies"]
            (user.home / "lowest.txt").write_text("\n".join(bounds).replace(">=", "=="))
            user.environment["PIP_CONSTRAINT"] = str(user.home / "lowest.txt")
        script = INSTALL
        if release := os.environ.get("TESTS_DIST"):
            (wheel,) = Path(release).glob(COMPILED_WHEEL)
            script = INSTALL.replace("pip install .", f"pip install {shutil.copy(wheel, user.home)}")
        user.install(script)
        yield user


@pytest.fixture
def user(installed):
    if not all(map(port_is_free, DEFAULT_PORTS)):
        missing("another program uses ticketing's default ports")
    yield installed
    for state in installed.home.glob("ticketing-cluster/node-*/state"):
        if pid := running_pid(state):
            os.kill(pid, signal.SIGKILL)
    shutil.rmtree(installed.home / "ticketing-cluster", ignore_errors=True)


@pytest.mark.package
def test_the_readme(user):
    follow_the_readme(user.type)


def test_getting_started(user):
    follow_getting_started(user.type)


@pytest.mark.package
def test_the_install_is_compiled_and_refuses_another_versions_sources(user):
    if "TESTS_DIST" not in os.environ and not shutil.which("gcc", path=user.environment["PATH"]):
        missing("this test needs gcc")
    assert "(compiled)" in user.type("ticketing --version")
    (source,) = user.home.glob(".venvs/ticketing/lib/*/site-packages/ticketing/server/locks/codec.py")
    original = source.read_text()
    source.write_text('"""Another version."""')
    try:
        user.type("python -c 'from ticketing import TicketBroker'")  # The client needs no compiled module.
        output = user.type("python -c 'import ticketing.server' 2>&1 | tail -n 1")
    finally:
        source.write_text(original)
    assert output.startswith("ImportError: cannot load")
    assert "built from other sources" in output


def test_help_and_usage_errors(user):
    assert "acquire" in user.type("ticketing --help; ticketing node start -h; ticketing completion bash")
    assert "exit 2" in user.type("ticketing status --no-such-flag || echo exit $?")


def test_the_wheel_contains_the_deployment_templates(user):
    user.type("ticketing init --host node-1 --host node-2 --host node-3; ticketing deploy compose")
    assert "node-3" in (user.home / "ticketing-cluster/deploy/compose/compose.yaml").read_text()


def test_the_default_address_reaches_any_leader_of_a_dev_cluster(user):
    output = user.type("""
ticketing dev --no-auth --client-port 5225 --json >dev.json &
trap "kill $!; wait" EXIT
until [ -s dev.json ]; do kill -0 $!; sleep 0.1; done
config=$(python -c 'import json; print(json.load(open("dev.json"))["config"])')
for node in 1 2 3; do
  ticketing node transfer-leader --to $node --config "$config"
  python -c '
from saro_ticketing import TicketBroker
with TicketBroker.connect("127.0.0.1:5225").acquire_sync("key", 5, 30, 2):
    print("granted")'
done
""")
    assert output.count("granted\n") == 3
