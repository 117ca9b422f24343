"""Services and jobs reach the cluster that they were given, and a node's JSON log stays JSON."""

import json
import os
import shutil
import subprocess
import threading
import tomllib
from pathlib import Path

import pytest

from tests.support.cli_process import Ticketing, command, dev
from tests.support.cluster import free_client_port
from tests.support.waiting import until_sync
from ticketing.cli.commands.doctor import find_target
from ticketing.cli.main import main
from ticketing.client import InvalidInputError
from ticketing.client.options.access import ConfigFile
from ticketing.common.inputs.client_file import ConnectionFlags
from ticketing.operate.lookup import CURRENT_CONTEXT, admin_settings, client_settings, job_variables, locate


@pytest.fixture
def closed_home(tmp_path, monkeypatch):
    """A HOME that this user cannot enter. It is imitated, because root can enter every directory."""
    stat = Path.stat

    def refuse(path, **options):
        if path.is_relative_to(tmp_path / "home"):
            raise PermissionError(13, "Permission denied", str(path))
        return stat(path, **options)

    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(Path, "stat", refuse)
    monkeypatch.setattr(os, "environ", {"HOME": str(tmp_path / "home")})


@pytest.mark.usefixtures("closed_home")
@pytest.mark.parametrize(
    "more",
    [
        {},
        {"TICKETING_TOKEN": "t"},
        {"TICKETING_TOKEN": "t", "TICKETING_TLS": "off"},
        {"TICKETING_TOKEN": "t", "TICKETING_TLS": "off", "TICKETING_CONFIG": "home/client.toml"},
    ],
)
def test_a_service_with_addresses_needs_no_home(more):
    os.environ.update(TICKETING_ADDRS="127.0.0.1:1", **more)
    assert ConfigFile(None, {}).read()[:3] == (("127.0.0.1:1",), more.get("TICKETING_TOKEN", ""), "off")


@pytest.mark.usefixtures("closed_home")
def test_a_service_without_addresses_is_told_which_file_it_cannot_read():
    with pytest.raises(InvalidInputError, match=r"client\.toml: permission denied"):
        ConfigFile(None, {}).read()


@pytest.mark.usefixtures("closed_home")
def test_commands_need_no_home_in_a_node_directory_or_a_job(tmp_path, monkeypatch):
    assert main(["init", "--dir", "c"]) == 0
    flags = ConnectionFlags("c")
    access = client_settings(flags)
    with pytest.raises(PermissionError):
        locate(ConnectionFlags())
    job = job_variables(flags, access)
    monkeypatch.chdir(tmp_path / "c/node-1")
    assert client_settings(ConnectionFlags()).token == access.token
    monkeypatch.chdir(tmp_path)
    os.environ.update(job)
    assert client_settings(ConnectionFlags()).token == access.token


@pytest.mark.process
@pytest.mark.parametrize("options", [["--log-format", "json"], []])
def test_every_line_of_a_json_log_is_json(tmp_path, options):
    ticketing, log = Ticketing(tmp_path / "cluster"), tmp_path / "log"
    ticketing.ok("init", "--dir", tmp_path / "cluster", "--client-port", free_client_port(3))
    (tmp_path / "cluster/node-1/node.toml").chmod(0o644)  # for a warning
    with log.open("w") as file, ticketing.start("node", "start", *options, stderr=file) as node:
        try:
            until_sync(lambda: "Listening" in log.read_text() or node.poll() is not None, "the node")
        finally:
            node.kill()
    messages = " ".join(json.loads(line).get("message", "") for line in log.read_text().split("\n")[:-1])
    for note in ("Cluster: ", "Not running: node-2", "chmod"):
        assert note in messages


@pytest.mark.process
@pytest.mark.parametrize(
    ("options", "configured", "as_json"),
    [
        (["--log-format", "json"], "auto", True),
        (["--log-format", "json", "--config", "absent"], "auto", True),
        (["--config", "node-1/node.toml"], "json", True),
        ([], "json", True),
        (["--log-format", "text"], "json", False),
        ([], "auto", False),
    ],
)
def test_a_fatal_error_is_json_only_if_json_was_asked_for(tmp_path, options, configured, as_json):
    (tmp_path / "node-1").mkdir()
    (tmp_path / "node-1/node.toml").write_text(f'unknown = 1\n[log]\nformat = "{configured}"\n')
    with Ticketing(cwd=tmp_path).start("node", "start", *options, stderr=subprocess.PIPE) as node:
        log = node.communicate(timeout=60)[1]
    assert node.returncode == 2
    if as_json:
        line = json.loads(log)
        assert (line["level"], line["event"], bool(line["reason"])) == ("error", "cannot start", True)
    else:
        assert log.startswith("error: ")


@pytest.mark.process
def test_a_job_stays_in_the_cluster_of_its_run(tmp_path):
    ticketing = Ticketing(cwd=tmp_path)
    ticketing.environment["XDG_CONFIG_HOME"] = str(tmp_path / "user")
    staging = tmp_path / "staging"
    staging.mkdir()
    (staging / "client.toml").write_text('addrs = ["127.0.0.1:1"]\n')
    with dev() as (_, ready):
        prod = Path(ready["config"])
        for name, path in (("prod", prod), ("staging", staging)):
            ticketing.ok("context", "add", name, path)
        ticketing.ok("context", "use", "staging")
        settings = tomllib.loads(prod.read_text())
        (tmp_path / "token").write_text(settings["token"])
        inner = command("run", "inner", "--", "echo", "locked")
        by_address = ["--addr", settings["addrs"][0], "--token-file", "token"]
        for options, variables in (
            (["--context", "prod"], {}),
            (["--context", "prod"], {"TICKETING_CONTEXT": "staging"}),
            (["--config", prod.with_name("node-1")], {}),
            (by_address, {}),
        ):
            assert ticketing.ok("run", "outer", *options, "--", *inner, **variables) == "locked"
        # The job's own choice of a cluster still counts.
        show = ["sh", "-c", 'cd staging && exec "$@"', "sh", *command("config", "show")]
        assert "127.0.0.1:1 " in ticketing.ok("run", "outer", "--context", "prod", "--", *show)


@pytest.fixture
def prod(tmp_path, monkeypatch):
    """The directory of the current context. Its twin has the same ports, and `app` has only its client.toml."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(os, "environ", {"HOME": str(tmp_path / "home")})
    for words in ("init --dir prod", "init --dir twin", "context add prod prod", "context use prod"):
        assert main(words.split()) == 0
    (tmp_path / "app").mkdir()
    shutil.copy("prod/client.toml", "app")
    shutil.copy("prod/admin.toml", shutil.copytree("app", "operator"))
    (tmp_path / "elsewhere").mkdir()
    monkeypatch.chdir("elsewhere")
    return tmp_path / "prod"


def enter_job(**options):
    flags = ConnectionFlags(**options)
    os.environ.update(job_variables(flags, client_settings(flags)))


@pytest.mark.parametrize(
    "options",
    [
        {},
        {"config": "../app"},
        {"config": "../operator"},
        {"addrs": ["127.0.0.1:5225"]},
        {"addrs": ["localhost:5225"]},
    ],
)
def test_a_job_keeps_the_current_context_if_that_is_its_cluster(prod, options):
    enter_job(**options)
    assert locate(ConnectionFlags()).source == CURRENT_CONTEXT
    assert admin_settings(ConnectionFlags()).file == prod / "admin.toml"


@pytest.mark.parametrize(
    ("context", "job"),
    [("app", "prod"), ("app", "operator"), ("operator", "prod"), ("backup", "prod"), ("prod", "prod/node-1")],
)
def test_a_job_keeps_the_files_that_its_context_cannot_replace(prod, context, job):
    shutil.copytree(prod, "../backup")
    assert main(["context", "add", "other", f"../{context}"]) == main(["context", "use", "other"]) == 0
    enter_job(config=f"../{job}")
    assert locate(ConnectionFlags()).folder.samefile(f"../{job}")


@pytest.mark.parametrize("port", [1, 5225])
def test_a_job_does_not_wait_for_a_silent_name_server(prod, monkeypatch, port):
    def look_up(*_address, **_options):
        asked.set()
        ended.wait(30)
        ended.set()
        return []

    asked, ended = threading.Event(), threading.Event()
    enter_job(addrs=[f"localhost:{port}"])
    monkeypatch.setattr("socket.getaddrinfo", look_up)
    assert locate(ConnectionFlags()) is None
    assert (asked.is_set(), ended.is_set()) == (port == 5225, False)
    ended.set()


def test_a_job_does_not_take_another_directory_with_the_same_ports_for_its_own(prod):
    enter_job(config="../twin")
    assert admin_settings(ConnectionFlags()).file.samefile(prod.with_name("twin") / "admin.toml")


@pytest.mark.parametrize(
    ("address", "has_token"), [("127.0.0.1:5225", True), ("127.0.0.1:1", False), ("localhost:1", False)]
)
def test_a_job_does_not_read_the_pipe_that_configured_its_run(prod, address, has_token):
    reader, writer = os.pipe()
    with os.fdopen(writer, "w") as file:
        file.write(f'addrs = ["{address}"]\n')
    with os.fdopen(reader):
        enter_job(config=f"/dev/fd/{reader}")
        access = client_settings(ConnectionFlags())
    assert (access.addrs[0], bool(access.token)) == (address, has_token)


def test_doctor_checks_a_clients_file_although_variables_give_every_setting(prod, monkeypatch):
    os.environ.update(TICKETING_ADDRS="127.0.0.1:1", TICKETING_TOKEN="t", TICKETING_TLS="off")
    for folder in (prod, prod.with_name("app")):
        monkeypatch.chdir(folder)
        assert find_target(ConnectionFlags())[-1] == folder
