"""The Compose services' commands run for real, with their mounts, names and user."""

import os

import pytest
import yaml

from tests.deploy.containers import Container
from tests.deploy.generate import deploy, init
from tests.e2e.waiting import until


@pytest.mark.process
async def test_services_form_a_cluster_that_the_cli_service_reaches(tmp_path, network):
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
            network,
            network.add_host(host),
            name,
            user=service["user"],
            mounts=mounts,
            workdir=service.get("working_dir", "/node"),
        )
    cli = containers.pop("cli")
    for name, container in containers.items():
        container.start("ticketing", *services[name]["command"])
    await until(cli.is_healthy, "the cluster is healthy", 60)
    cli.check("ticketing", "acquire", "seat")
