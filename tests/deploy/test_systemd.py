"""The unit's restart rules, and the install script with the real useradd and an offline systemctl."""

import shutil
import subprocess

import pytest

from tests.deploy.containers import Container
from tests.deploy.generate import deploy, init
from tests.operations.needs import missing
from tests.operations.unit import read_unit
from ticketing.cli.errors import ExitCode

UNIT = "ticketing@.service"


@pytest.fixture
def directory(tmp_path):
    return init(tmp_path, ("a.example", "b.example", "c.example"))


def test_unit_restarts_a_node_only_when_that_can_help(directory):
    unit = read_unit(deploy(directory, "systemd") / UNIT, "node-1")
    assert unit.start[1:] == ["node", "start", "--config", "/var/lib/ticketing/node-1/node.toml"]
    # Negative statuses are signals: KILL, SEGV, HUP and TERM.
    assert all(map(unit.starts_again, (ExitCode.FAILURE, ExitCode.START_AGAIN, -9, -11, -1)))
    assert not any(map(unit.starts_again, (0, ExitCode.USAGE, ExitCode.REMOVED, -15)))


def test_stop_timeout_exceeds_the_wait_for_approval(directory):
    assert read_unit(deploy(directory, "systemd") / UNIT, "node-1").stop_s == 60
    config = directory / "node-2/node.toml"
    config.write_text(config.read_text().replace("\n[node]\n", "\n[node]\nstop_wait_s = 300\n"))
    assert read_unit(deploy(directory, "systemd", "--force") / UNIT, "node-1").stop_s > 300


@pytest.mark.slow
@pytest.mark.parametrize("key", ["RestartSec", "RestartTypo"])
def test_systemd_accepts_the_unit_and_would_report_a_typo(directory, key):
    if shutil.which("systemd-analyze") is None:
        missing("this test needs systemd-analyze (Debian: apt-get install systemd)")
    unit = deploy(directory, "systemd", "--program", "/bin/true") / UNIT
    unit.write_text(unit.read_text().replace("RestartSec", key))
    result = subprocess.run(
        ["systemd-analyze", "verify", unit], capture_output=True, text=True, timeout=60, check=True
    )
    assert (key in result.stderr) if key == "RestartTypo" else not result.stderr


@pytest.mark.slow
def test_install_creates_the_user_enables_the_unit_and_keeps_installed_state(directory, tmp_path, engine):
    if shutil.which("systemctl") is None:
        missing("this test needs systemctl (Debian: apt-get install systemd)")
    deploy(directory, "systemd", "--program", "/opt/bin/ticketing")
    etc, var = tmp_path / "etc", tmp_path / "var"
    (etc / "systemd/system").mkdir(parents=True)
    var.mkdir()
    for name in ("passwd", "group", "hosts", "login.defs"):
        (etc / name).touch()
    mounts = [(etc, "/etc", False), (var, "/var/lib", False), (directory, "/cluster", True)]
    host = Container(
        engine,
        "a.example",
        "host",
        user="0:0",
        mounts=mounts,
        workdir="/cluster",
        env=["SYSTEMD_OFFLINE=1"],
    )
    script = "deploy/systemd/install.sh"
    for wrong in ("node-9", "elsewhere/node-1"):
        assert host.run(script, wrong).returncode == 2
    assert (etc / "passwd").read_text() == ""

    host.check(script)
    assert "ticketing:" in (etc / "passwd").read_text()
    assert (etc / "systemd/system" / UNIT).exists()

    shutil.copytree(directory / "node-1", directory / "replacements/node-1-1")
    host.check(script, "replacements/node-1-1/")
    assert host.check("systemctl", "is-enabled", "ticketing@node-1") == "enabled\n"
    as_user = ("setpriv", "--reuid", "ticketing", "--regid", "ticketing", "--clear-groups", "env", "-C", "/")
    host.check(*as_user, "ticketing", "config", "check", "/var/lib/ticketing/node-1/node.toml")
    permit = var / "ticketing/node-1/state/permit.json"
    permit.unlink()
    host.check(script, "node-1")
    assert not permit.exists()
