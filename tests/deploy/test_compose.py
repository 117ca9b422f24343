"""The Compose services' commands run for real, with their mounts, names and user."""

import os
import signal
import subprocess
from pathlib import Path

import pytest
import yaml

from tests.deploy.containers import Container, write_script
from tests.deploy.generate import deploy, init
from tests.e2e.waiting import until


def start_command(service):
    return [word.replace("$$", "$") for word in service["entrypoint"] + service["command"]]


def stop(process):
    """Kill the entrypoint's child, as the end of a container does."""
    for pid in Path(f"/proc/{process.pid}/task/{process.pid}/children").read_text().split():
        os.kill(int(pid), signal.SIGKILL)


@pytest.fixture
def run_entrypoint(tmp_path):
    """Start the entrypoint with a shell script in place of the node."""
    directory = init(tmp_path, ("a.locks", "b.locks", "c.locks"))
    service = yaml.safe_load((deploy(directory, "compose") / "compose.yaml").read_text())["services"][
        "node-1"
    ]
    assert service["restart"] == "on-failure"

    def run(script):
        write_script(tmp_path / "ticketing", script)
        env = {"PATH": f"{tmp_path}:{os.defpath}"}
        return subprocess.Popen(start_command(service), env=env, stdout=subprocess.PIPE, text=True)

    return run


def test_docker_restarts_a_node_only_when_that_can_help(run_entrypoint):
    for script, code in {"exit 0": 0, "exit 2": 0, "exit 12": 0, "exit 1": 1, "exit 13": 13}.items():
        with run_entrypoint(script) as process:
            assert process.wait(10) == code


def test_entrypoint_forwards_reload_and_stop(run_entrypoint):
    node = (
        "trap 'echo HUP' HUP; trap 'echo TERM; exit 0' TERM; for _ in $(seq 200); do sleep 0.1; echo up; done"
    )
    with run_entrypoint(node) as process:
        assert process.stdout.readline() == "up\n"
        for name in ("HUP", "HUP", "TERM"):
            process.send_signal(signal.Signals[f"SIG{name}"])
            assert f"{name}\n" in process.stdout
        assert process.wait(10) == 143


@pytest.mark.process
async def test_services_form_a_cluster_that_the_cli_service_reaches(tmp_path, engine):
    directory = init(tmp_path, ("a.locks", "b.locks", "c.locks"))
    for path in (directory, *directory.rglob("*")):
        os.chown(path, 12345, 12345)
    services = yaml.safe_load((deploy(directory, "compose") / "compose.yaml").read_text())["services"]
    containers = {}
    for name, service in services.items():
        assert service["user"] == "12345:12345"
        (host,) = service["networks"]["default"]["aliases"] if name != "cli" else [name]
        mounts = [(volume["source"], volume["target"], False) for volume in service["volumes"]]
        containers[name] = Container(
            engine,
            host,
            name,
            user=service["user"],
            mounts=mounts,
            workdir=service.get("working_dir", "/node"),
        )
    cli = containers.pop("cli")
    for name, container in containers.items():
        container.start(*start_command(services[name]))
        engine.callback(stop, container.process)
    await until(cli.is_healthy, "the cluster is healthy", 60)
    cli.check("ticketing", "acquire", "seat")
