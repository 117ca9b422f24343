"""The advice of `init` and `node start` reaches only those whom it concerns."""

import contextlib
import errno
from unittest import mock

import pytest

from tests.support.terminal import terminal
from ticketing.operate.local import in_process, taken_ports

pytestmark = pytest.mark.usefixtures("isolated")


@pytest.mark.parametrize("error", ["EADDRINUSE", "EADDRNOTAVAIL", "EAFNOSUPPORT", "EACCES"])
def test_init_warns_only_of_ports_that_are_in_use(run_cli, error):
    with mock.patch("ticketing.operate.local.taken_ports.socket") as module:
        module.socket.side_effect = OSError(getattr(errno, error), error)
        code, _, err = run_cli("init", "--nodes", "1")
    assert (code, "in use" in err) == (0, error == "EADDRINUSE")


@pytest.mark.parametrize(("log_format", "lines"), [("text", ["Go on."]), ("json", [])])
def test_a_json_log_gets_no_guidance_on_a_terminal(run_cli, tmp_path, log_format, lines):
    run_cli("init", "--nodes", "1")
    file = tmp_path / "ticketing-cluster/node-1/node.toml"
    with mock.patch.object(in_process, "run_node"), terminal(80) as shown:
        in_process.run_in_process(file, log_format=log_format, guidance="Go on.")
    assert shown.lines == lines


@pytest.mark.parametrize(
    ("command", "code", "text"),
    [
        ("init --nodes 1 --dir {}/new", 0, "--config {}/old"),
        ("deploy systemd --dir {}/missing", 2, "missing"),
    ],
)
def test_a_hint_needs_no_working_directory(run_cli, tmp_path, monkeypatch, command, code, text):
    monkeypatch.setattr(taken_ports, "_is_taken", lambda _: True)
    monkeypatch.setattr(taken_ports, "_node_locks", lambda _: {1: f"{tmp_path}/old/node-1/state/lock"})
    deleted = tmp_path / "deleted"
    deleted.mkdir()
    with contextlib.chdir(deleted):
        deleted.rmdir()
        exited, _, err = run_cli(*(word.format(tmp_path) for word in command.split()))
    assert exited == code
    assert text.format(tmp_path) in err


def test_the_search_for_orphans_does_not_hide_a_wrong_path(run_cli, tmp_path):
    (tmp_path / "loop").symlink_to("loop")
    assert run_cli("node", "stop", "--all", "--config", "loop")[0] == 2
