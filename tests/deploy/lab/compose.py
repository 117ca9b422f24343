"""A machine with Docker's engine and Compose."""

import contextlib
import json

from tests.deploy.lab import layers
from tests.deploy.lab.machines import running_machines
from tests.deploy.lab.operator import OPERATOR, Operator

IMPORT_BASE_IMAGE = """
cd /srv/base/{python}
mkdir root
for part in [0-9]; do
    tar -cC $part --exclude=./{{dev,usr/share/{{doc,locale,man}},var/lib/apt/lists}}/* \\
        --exclude=./usr/{{bin,lib}}/{{python,systemd}}* . | tar -xC root
done
tar -cC root . | docker import --change 'ENV PATH=/usr/local/bin:/usr/sbin:/usr/bin' - python:{python}-slim
"""
"""No registry is reachable, so the lab's Debian stands in for the base image, without the large parts that it lacks."""
PURE_PYTHON = {"docker build": "docker build --build-arg COMPILE=0"}
"""Changes a page's commands so that they do not spend five minutes on compiling."""


class ComposeOperator(Operator):
    user = "user"
    ticketing = manager = "docker compose run --rm -T cli"
    manager_python = "docker compose run --rm -T --entrypoint python cli"
    client_directory = "/cluster"
    client_command = (
        "docker run --rm --network ticketing_default -v /srv/client.py:/client.py --user root --entrypoint python"
        " -v /home/user/ticketing-cluster:/cluster:ro ticketing:local /client.py"
    )

    def in_copy(self, command):
        return self.try_shell(f"cd ~/before/deploy/compose; {self.manager} {command}")

    def replace_compromised_node(self):
        self.shell(f"docker compose stop node-2; {self.manager} node list")
        self.follow("compose-maintenance", "Replace a node")

    @contextlib.contextmanager
    def without_third_node(self):
        self.shell("docker compose stop node-3")
        yield
        self.shell("./rollout.sh")

    def containers(self):
        """Return the id and the image's id of each node's container."""
        found = json.loads(self.machine.check("docker inspect $(docker ps --all --quiet)", quiet=True))
        services = {item["Config"]["Labels"].get("com.docker.compose.service", ""): item for item in found}
        return {
            name: (item["Id"], item["Image"]) for name, item in services.items() if name.startswith("node-")
        }


@contextlib.contextmanager
def compose_host(folder, installation, *, compiled, release=None):
    """Yield the operator of a machine that has a checkout and the base image, but no cluster yet.

    The machine can also build the Dockerfile of the commit `release`, which may need another Python and other pins.
    """
    top, *lower = installation
    commits = [release, None] if release else [None]
    additions = [*map(layers.pinned_wheels, commits), *([layers.compiler()] if compiled else [])]
    bases = {
        layers.python_version(commit): [layers.debian(), layers.image_python(commit), *additions]
        for commit in commits
    }
    # Overlays cannot be nested, so the engine's storage is a plain directory.
    (folder / "storage").mkdir()
    options = (
        "--capability=all",
        # runc gives each container a device filter and a keyring.
        "--system-call-filter=bpf @keyring",
        f"--bind={folder}/storage:/var/lib/docker",
        *(
            f"--bind-ro={part}:/srv/base/{python}/{number}"
            for python, parts in bases.items()
            for number, part in enumerate(parts)
        ),
    )
    with running_machines(folder, [OPERATOR], [top, layers.docker(), *lower], options) as machines:
        machine = machines[OPERATOR]
        machine.check("useradd --create-home --groups docker user")
        layers.copy_source(machine.path("/home/user/ticketing"))
        machine.check("chown -R user: ~user")
        for python in bases:
            machine.check(IMPORT_BASE_IMAGE.format(python=python))
        yield ComposeOperator(machines)
