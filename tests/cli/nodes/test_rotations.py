"""Long-running nodes and commands outlive a rotated log and a rotated admin token."""

import contextlib
import os
import re
import shutil
import subprocess
import sys
from unittest.mock import Mock

import pytest

from tests.support.cli_process import TIMEOUT_S
from tests.support.needs import missing
from tests.support.runbook import examples
from tests.support.waiting import until_sync
from ticketing.common.inputs.client_file import read_admin_file
from ticketing.operate.config.load import load_node
from ticketing.operate.config.node_access import access_from_node
from ticketing.operate.local.log_file import FORMAT_FILE, LOG, format_after_restart
from ticketing.operate.lookup.admin_file import current_settings


@pytest.fixture
def operator(cluster, run_cli):
    """Starts the nodes, and runs commands on them without the cost of a process."""

    def run(*words):
        code, out, err = run_cli(*words, "--config", str(cluster.path))
        assert code == 0, err
        return out.strip()

    cluster.ok("node", "start", "--all", "--detach")
    return run


def revoke_until_shown(cluster, operator, key, files):
    operator("locks", "revoke", key, cluster.ok("acquire", key).strip(), "--yes", "--reason", "test")
    until_sync(lambda: any(file.exists() and key in file.read_text() for file in files), key)


@pytest.mark.process
def test_detached_nodes_work_with_logrotate(cluster, operator, tmp_path):
    if not (logrotate := shutil.which("logrotate") or shutil.which("/usr/sbin/logrotate")):
        missing("logrotate is not installed (Debian: apt-get install logrotate)")
    (sample,) = examples("docs/operations/monitoring.md", "Rotate the log", "text")
    logs, config = sorted(cluster.path.glob(f"*/{LOG}")), tmp_path / "logrotate.conf"
    config.touch(0o600)
    for way in ("create", "nocreate", "copytruncate"):
        config.write_text(sample.replace("create", way).replace("/srv/ticketing-cluster", str(cluster.path)))
        for log in logs:  # A node's own lines would not do, because it may still be writing them.
            with log.open("a") as file:
                file.write("old line\n")
        subprocess.run([logrotate, "--force", "--state", tmp_path / "state", config], check=True)
        assert not any(log.exists() and "old line" in log.read_text() for log in logs)
        revoke_until_shown(cluster, operator, f"after-{way}", logs)
    assert not any(log.exists() and "\0" in log.read_text() for log in logs)
    logs[0].write_text("{}\n")  # The content must not decide the format.
    cluster.ok("node", "restart", "1")
    assert {line[0].isdigit() for line in logs[0].read_text().splitlines()[1:]} == {True}


ROTATES = """
import pathlib, sys
from ticketing.operate.local.log_file import LOG, adopt_log

folder = pathlib.Path(sys.argv[1])
adopt_log(folder, "text", "auto")
print("before", file=sys.stderr)
(folder / LOG).rename(folder / "rotated")
print("error", file=sys.stderr)
print("output")
"""


def test_both_streams_leave_a_rotated_log(tmp_path):
    with (tmp_path / LOG).open("a") as log:
        subprocess.run([sys.executable, "-c", ROTATES, tmp_path], stdout=log, stderr=log, check=True)
    assert (tmp_path / "rotated").read_text() == "before\n"
    assert (tmp_path / LOG).read_text() == "error\noutput\n"


LOSES_ITS_FOLDER = """
import pathlib, shutil, sys, time
from ticketing.operate.local.log_file import adopt_log

folder = pathlib.Path(sys.argv[1])
adopt_log(folder, "text", "auto")
shutil.rmtree(folder)
time.sleep = lambda _: print("wait", flush=True)
for number in range(3):
    print(number, file=sys.stderr)
"""


def test_a_log_that_cannot_be_created_delays_only_one_line(tmp_path):
    (folder := tmp_path / "node").mkdir()
    with (folder / LOG).open("a+") as log:
        subprocess.run([sys.executable, "-c", LOSES_ITS_FOLDER, folder], stdout=log, stderr=log, check=True)
        log.seek(0)
        assert log.read().split() == ["wait", "0", "1", "2"]


@pytest.mark.parametrize(
    ("record", "log", "configured", "expected"),
    [
        ("text auto", "", "auto", "text"),
        ("json auto", "", "auto", "json"),
        ("json text", "", "text", "json"),
        ("text auto", "", "json", "json"),
        ("", "2026-12-01 info", "auto", "text"),
        ("", "{}", "auto", "auto"),
        ("damaged", "", "auto", "auto"),
    ],
)
def test_a_restart_keeps_the_format_unless_the_setting_changed(tmp_path, record, log, configured, expected):
    (tmp_path / FORMAT_FILE).write_text(record)
    (tmp_path / LOG).write_text(log)
    assert format_after_restart(tmp_path, configured) == expected


@pytest.mark.process
def test_only_commands_whose_file_has_the_new_token_outlive_a_rotation(cluster, operator, tmp_path):
    def start(name, *words):
        with (tmp_path / name).open("w") as file:
            process = stack.enter_context(cluster.start(*words, "--json", stdout=file, stderr=file))
        stack.callback(process.kill)
        until_sync((tmp_path / name).read_text, name)
        return process, tmp_path / name

    with contextlib.ExitStack() as stack:
        copy = shutil.copy(cluster.path / "admin.toml", tmp_path)
        former, denied = start("former", "events", "--follow", "--admin-config", copy)
        _, events = start("events", "events", "--follow")
        _, locks = start("locks", "locks", "list", "--watch")
        revoke_until_shown(cluster, operator, "key-before", [events])
        operator("token", "rotate", "--kind", "admin", "--yes")
        revoke_until_shown(cluster, operator, "key-after", [events])
        cluster.ok("acquire", "key-held")
        until_sync(lambda: "key-held" in locks.read_text(), "the watch continues")
        assert former.wait(TIMEOUT_S) != 0
    assert "key-after" not in denied.read_text()
    assert "unreachable" not in events.read_text()
    assert len(lines := events.read_text().splitlines()) == len(set(lines))


def test_the_new_token_is_read_after_one_node_has_moved(cluster):
    file = cluster.path / "admin.toml"
    first = read_admin_file(file)
    before, _, last_node = file.read_text().rpartition("[[")
    moved = before + "[[" + last_node.replace("127.0.0.1", "127.0.0.2")
    file.write_text(moved.replace(first.token, "next"))
    assert len(set(read_admin_file(file).nodes) - set(first.nodes)) == 1
    assert current_settings(first).token == "next"


def test_no_token_comes_from_a_broken_file_a_pipe_or_another_cluster(cluster):
    file = cluster.path / "admin.toml"
    first, text = read_admin_file(file), file.read_text()
    os.mkfifo(cluster.path / "pipe")
    for changed, expected in (
        (text.replace(first.token, "next"), "next"),
        (text.replace("127.0.0.1", "127.0.0.2"), first.token),
        (text.replace("127.0.0.1", "127.0.0.2").replace(first.token, "next"), ""),
        (text.replace(f'token = "{first.token}"', 'token_file = "pipe"'), ""),
        ("nonsense", ""),
    ):
        file.write_text(changed)
        assert getattr(current_settings(first), "token", "") == expected


@pytest.mark.parametrize("secret", ["admin_token", "client_tokens", "peer_secrets"])
def test_a_pipe_that_node_toml_names_is_not_read_again(cluster, monkeypatch, secret):
    file = shutil.copy(cluster.path / "node-1/node.toml", cluster.path / "node-1/copy.toml")
    first = access_from_node(load_node(file))[1]
    assert current_settings(first) == first
    os.mkfifo(file.with_name("pipe"))
    file.write_text(re.sub(rf"(?m)^{secret} = .*", f'{secret}_file = "pipe"', file.read_text()))
    monkeypatch.setattr(
        "ticketing.common.inputs.reader.read_secret_file", Mock(side_effect=AssertionError("blocks"))
    )
    assert current_settings(first) is None
