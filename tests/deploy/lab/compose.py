"""A machine with Compose, on which podman is the engine."""

import contextlib
import json

from tests.deploy.lab import layers
from tests.deploy.lab.machines import running_machines
from tests.deploy.lab.operator import OPERATOR, Operator

IMPORT_BASE_IMAGE = f"""
cd /srv/base
mkdir root
for part in [0-9]; do
    tar -cC $part --exclude=./{{dev,usr/share/{{doc,locale,man}},var/lib/apt/lists}}/* \\
        --exclude=./usr/{{bin,lib}}/{{python,systemd}}* . | tar -xC root
done
tar -cC root . | podman import --change ENV=PATH=/usr/local/bin:/usr/sbin:/usr/bin - \\
    docker.io/library/python:{layers.IMAGE_PYTHON}-slim
"""
"""No registry is reachable, so the lab's Debian stands in for the base image, without the large parts that it lacks."""
ENGINE = {
    "/usr/local/bin/docker": """#!/bin/sh
export DOCKER_HOST=unix:///run/podman/podman.sock
case $1 in
    compose) shift; exec /opt/compose/bin/docker-compose "$@" ;;
    build) shift; exec sudo podman build --isolation chroot --pull=never $(cat /srv/build-options) "$@" ;;
    *) exec podman --url $DOCKER_HOST "$@" ;;
esac
""",
    # netavark 1.4 gives its bridge no MAC address, so the kernel takes the lowest one among the containers. Each change
    # cuts them off from their name server until their ARP entries expire. Later versions fix the address, as this does.
    "/usr/local/libexec/podman/netavark": """#!/bin/sh
PATH=$PATH:/usr/sbin:/usr/bin
/usr/lib/podman/netavark "$@" || exit
for bridge in $(ip -oneline link show type bridge | cut -d: -f2); do ip link set $bridge address 02:00:00:00:00:01; done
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


@contextlib.contextmanager
def compose_host(folder, installation, *, compiled):
    """Yield the operator of a machine that has a checkout and the base image, but no cluster yet."""
    top, *lower = installation
    parts = [
        layers.debian(),
        layers.image_python(),
        layers.pinned_wheels(),
        *([layers.compiler()] if compiled else []),
    ]
    # Overlays cannot be nested, so the engine's storage is a plain directory.
    (folder / "storage").mkdir()
    options = (
        "--capability=all",
        f"--bind={folder}/storage:/var/lib/containers",
        *(f"--bind-ro={part}:/srv/base/{number}" for number, part in enumerate(parts)),
    )
    with running_machines(folder, [OPERATOR], [top, layers.engine(), *lower], options) as machines:
        machine = machines[OPERATOR]
        machine.write({**ENGINE, "/srv/build-options": "" if compiled else "--build-arg COMPILE=0"})
        machine.check("useradd --create-home user")
        layers.copy_source(machine.path("/home/user/ticketing"))
        machine.check("chown -R user: ~user")
        machine.check("systemctl enable podman.socket podman-restart.service")
        machine.check(IMPORT_BASE_IMAGE)
        machine.reboot()
        yield ComposeOperator(machines)
