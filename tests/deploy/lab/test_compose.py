"""compose.md, with the real image and Compose. podman is the engine, on a machine of the lab."""

import json
import re

import pytest

from tests.deploy.lab import layers
from tests.deploy.lab.machines import running_machines, wait_for
from tests.deploy.lab.operator import OPERATOR, Operator

BASE_IMAGE = "docker.io/library/python:3.13-slim"
BASE = """FROM debian
ENV PATH=/usr/sbin:/usr/bin
COPY wheels /srv/wheels
COPY pip.conf /etc/
RUN ln -s python3 /usr/bin/python
"""
BROKEN = """FROM ticketing:local
USER root
RUN echo "def run_node(*_, **__): return 1" >> /opt/ticketing/lib/python3.11/site-packages/ticketing/server/run.py
"""
ENGINE = {
    # The image is not compiled, because that takes five minutes of CPU.
    "/usr/local/bin/docker": """#!/bin/sh
export DOCKER_HOST=unix:///run/podman/podman.sock
case $1 in
    compose) shift; exec /opt/compose/bin/docker-compose "$@" ;;
    build) shift; exec sudo podman build --isolation chroot --pull=never --build-arg COMPILE=0 "$@" ;;
    *) exec podman --url $DOCKER_HOST "$@" ;;
esac
""",
    "/etc/containers/containers.conf": """[containers]
cgroups = "disabled"
keyring = false
[engine]
pull_policy = "never"
service_timeout = 0
[network]
network_backend = "netavark"
""",
    "/etc/sudoers.d/user": "Defaults !fqdn\nuser ALL=(root) NOPASSWD: /usr/bin/podman\n",
    "/etc/tmpfiles.d/podman.conf": "d /run/podman 755\n",
    "/etc/systemd/system/podman.socket.d/user.conf": "[Socket]\nSocketGroup=user\n",
}


class ComposeOperator(Operator):
    user = "user"
    ticketing = "docker compose run --rm -T cli"
    client_command = (
        "podman run --rm --network ticketing_default -v /srv/client.py:/client.py --user root --entrypoint python"
        " -v /home/user/ticketing-cluster:/cluster:ro ticketing:local /client.py /cluster/client.toml"
    )

    def containers(self):
        """Return the id and the image's id of each node's container."""
        found = json.loads(self.machine.check("podman ps --all --format json", quiet=True))
        services = {
            item["Labels"].get("com.docker.compose.service", ""): item for item in found if item["Labels"]
        }
        return {
            name: (item["Id"], item["ImageID"]) for name, item in services.items() if name.startswith("node-")
        }


def assert_hints_fit(output):
    assert "`ticketing deploy compose --force`, then deploy/compose/rollout.sh" in output
    assert not re.search("ticketing node (start|stop)", output)


@pytest.fixture(scope="module")
def operator(installation, tmp_path_factory):
    top, *lower = installation()
    folder = tmp_path_factory.mktemp("machines")
    # Overlays cannot be nested, so the engine's storage is a plain directory.
    (folder / "storage").mkdir()
    options = (
        "--capability=all",
        f"--bind={folder}/storage:/var/lib/containers",
        f"--bind-ro={layers.debian()}:/srv/debian",
    )
    with running_machines(folder, [OPERATOR], [top, layers.engine(), *lower], options) as machines:
        operator, machine = ComposeOperator(machines), machines[OPERATOR]
        machine.write(ENGINE)
        machine.check("useradd --create-home user; cp -r /srv/checkout ~user/ticketing; chown -R user: ~user")
        machine.check("systemctl enable podman.socket podman-restart.service")
        # No registry is reachable, so Debian with Python stands in for the base image.
        machine.write({"/srv/base/Dockerfile": BASE})
        machine.check(
            "tar -cC /srv/debian --exclude='./dev/*' --exclude=./usr/share/{doc,locale,man} . | podman import - debian"
        )
        machine.check(f"cp -r /srv/wheels /etc/pip.conf /srv/base; docker build -t {BASE_IMAGE} /srv/base")
        machine.reboot()
        operator.follow("compose", "Start the cluster")
        yield operator


def test_rebuilt_image_reaches_the_nodes_only_through_the_rollout(operator):
    before = operator.containers()
    with operator.client():
        operator.shell("echo 'LABEL version=2' >> ~/ticketing/Dockerfile")
        operator.shell("docker build -t ticketing:local ~/ticketing")
        habit = operator.try_shell("docker compose up -d")
        assert operator.containers() == before, "`up -d` recreated the nodes together"
        assert (habit.returncode, "no service selected" in habit.stderr) == (1, True)

        operator.follow("compose", "Upgrade")
        after = operator.containers()
        (image,) = {image for _, image in after.values()}
        assert image != before["node-1"][1]
        operator.shell("./rollout.sh")
        assert operator.containers() == after


def test_broken_image_stops_only_one_node_and_can_be_rolled_back(operator):
    before = operator.containers()
    with operator.client():
        operator.machine.write({"/srv/broken/Dockerfile": BROKEN})
        operator.shell(
            "docker tag ticketing:local ticketing:good; docker build -t ticketing:local /srv/broken"
        )
        for _ in range(2):
            assert "timed out" in operator.try_shell("TIMEOUT=15 ./rollout.sh").stderr
            assert [name for name, found in operator.containers().items() if found != before[name]] == [
                "node-1"
            ]
        operator.shell("docker tag ticketing:good ticketing:local; ./rollout.sh")


def test_restart_and_rotation_lose_no_lock(operator):
    before = operator.healthy()
    with operator.client():
        operator.follow("compose", "Restart and reconfigure")
        operator.shell("docker compose stop node-3")
        hint = operator.try_shell("docker compose run --rm cli node start").stderr
        operator.shell(re.search(r"hint: .*`(.*)`", hint)[1])
    for old, new in zip(before["nodes"], operator.healthy()["nodes"], strict=True):
        assert int(new["node_id"]) > int(old["node_id"])


@pytest.mark.parametrize("running", [True, False])
def test_replacement_loses_no_lock(operator, running):
    before = operator.healthy()
    with operator.client():
        if not running:
            operator.shell("docker compose stop node-2; rm -r ../../node-2/state/*")
        assert_hints_fit(operator.follow("compose", "Replace a node"))
        containers = operator.containers()
        operator.shell("docker compose run --rm cli deploy compose; ./rollout.sh")
        assert operator.containers() == containers
    assert int(operator.healthy()["nodes"][1]["node_id"]) > int(before["nodes"][1]["node_id"])


def test_resize_loses_no_lock(operator):
    with operator.client():
        assert_hints_fit(operator.follow("compose", "Grow to five nodes"))
        assert operator.healthy()["redundancy"] == 2
        operator.follow("compose", "Shrink to three nodes")
        assert sorted(operator.containers()) == ["node-1", "node-2", "node-3"]
        assert operator.healthy()["redundancy"] == 1


def test_cluster_recovers_from_a_power_cut(operator):
    before, token = operator.healthy(), operator.fencing_token()
    operator.machine.power_off()
    wait_for(lambda: operator.machine.unit("podman-restart", "ActiveState") == "active", "the engine starts")
    assert operator.healthy()["domain"] != before["domain"]
    assert operator.fencing_token() > token


def test_operator_forms_the_domain_after_all_containers_have_stopped(operator):
    before = operator.healthy()
    operator.shell("docker compose --profile nodes kill; docker compose --profile nodes down")
    operator.shell("sed -i '/^auto_recover/s/true/false/' ../../node-?/node.toml")
    operator.follow("compose", "After a reboot")
    assert operator.healthy()["domain"] != before["domain"]
