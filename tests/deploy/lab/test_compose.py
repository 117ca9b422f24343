"""compose.md and compose-maintenance.md, with Compose and the pure Python image."""

import json
import re

import pytest

from tests.deploy.lab import credentials
from tests.deploy.lab.compose import PURE_PYTHON, compose_host
from tests.deploy.lab.machines import wait_for
from tests.support.runbook import code_blocks

BROKEN = """FROM ticketing:local
USER root
RUN echo "def run_node(*_, **__): return 1" >> $(python -c 'from ticketing.server import run; print(run.__file__)')
"""


def assert_hints_fit(output):
    assert "`ticketing deploy compose --force`, then deploy/compose/rollout.sh" in output
    assert not re.search("ticketing node (start|stop)", output)


@pytest.fixture(scope="module")
def operator(installation, tmp_path_factory):
    with compose_host(tmp_path_factory.mktemp("machines"), installation(), compiled=False) as operator:
        operator.follow("compose", "Start the cluster", PURE_PYTHON)
        yield operator


def test_rebuilt_image_reaches_the_nodes_only_through_the_rollout(operator):
    before = operator.containers()
    with operator.client():
        operator.machine.write({"/srv/changed/Dockerfile": "FROM ticketing:local\nLABEL version=2\n"})
        operator.shell("docker build -t ticketing:local /srv/changed")
        habit = operator.try_shell("docker compose up -d")
        assert operator.containers() == before, "`up -d` recreated the nodes together"
        assert (habit.returncode, "no service selected" in habit.stderr) == (1, True)

        operator.shell("./rollout.sh")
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
    ids = [node["node_id"] for node in operator.healthy()["nodes"]]
    with operator.client():
        operator.follow("compose-maintenance", "Restart and reconfigure")
        operator.shell("docker compose stop node-3")
        hint = operator.try_shell("docker compose run --rm cli node start").stderr
        operator.shell(re.search(r"hint: .*`(.*)`", hint)[1])
    assert [node["node_id"] for node in operator.healthy()["nodes"]] == ids


@pytest.mark.parametrize("procedure", credentials.PROCEDURES)
def test_change_of_credentials(operator, procedure):
    procedure(operator)


def test_second_cluster_needs_its_own_project_and_leaves_the_first_alone(operator):
    (block,) = code_blocks("compose", "Run a second cluster on the host", "sh")
    init, deploy, rollout = block.splitlines()
    before = operator.containers()
    with operator.client():
        operator.beside_directory(f"{init}; {deploy.removesuffix(' --project staging')}")
        refusal = operator.try_shell(f"cd; {rollout}")
        assert refusal.returncode == 1
        assert "belongs to containers from /home/user/ticketing-cluster/deploy/compose" in refusal.stderr
        assert operator.containers() == before

        operator.beside_directory(f"{deploy} --force; {rollout}")
        status = operator.try_shell(f"cd ~/staging/deploy/compose; {operator.manager} status -o json")
        assert json.loads(status.stdout)["domain"] not in (None, operator.healthy()["domain"])
        operator.shell("docker network inspect --format ok staging_default")

        # A moved directory is refused until the hint's command names its old place.
        operator.beside_directory("mv staging moved")
        refusal = operator.try_shell("cd ~/moved/deploy/compose; ./rollout.sh")
        hint = re.search("has moved, run: (.*)", refusal.stderr)[1]
        operator.beside_directory(f"cd moved/deploy/compose; {hint}; ./rollout.sh")
        operator.beside_directory("cd moved/deploy/compose; docker compose --profile nodes down")
    assert operator.containers() == before


@pytest.mark.parametrize("running", [True, False])
def test_replacement_loses_no_lock(operator, running):
    before = operator.healthy()
    with operator.client():
        if not running:
            operator.shell("docker compose stop node-2; rm -r ../../node-2/state/*")
        assert_hints_fit(operator.follow("compose-maintenance", "Replace a node"))
        containers = operator.containers()
        operator.shell(operator.shell("docker compose run --rm cli deploy compose").partition("Next:")[2])
        assert operator.containers() == containers
    assert int(operator.healthy()["nodes"][1]["node_id"]) > int(before["nodes"][1]["node_id"])


def test_resize_loses_no_lock(operator):
    with operator.client():
        assert_hints_fit(operator.follow("compose-maintenance", "Grow to five nodes"))
        assert operator.healthy()["redundancy"] == 2
        operator.follow("compose-maintenance", "Shrink to three nodes")
        assert sorted(operator.containers()) == ["node-1", "node-2", "node-3"]
        assert operator.healthy()["redundancy"] == 1


def test_cluster_recovers_from_a_power_cut(operator):
    before, token = operator.healthy(), operator.fencing_token()
    operator.machine.power_off()
    wait_for(lambda: operator.machine.unit("docker", "ActiveState") == "active", "the engine starts")
    assert operator.healthy()["domain"] != before["domain"]
    assert operator.fencing_token() > token


def test_operator_forms_the_domain_after_all_containers_were_killed(operator):
    before = operator.healthy()
    operator.shell("docker compose --profile nodes kill; docker compose --profile nodes down")
    operator.shell("sed -i '/^auto_recover/s/true/false/' ../../node-?/node.toml")
    operator.follow("compose-maintenance", "After a reboot")
    assert operator.healthy()["domain"] != before["domain"]


def test_lock_survives_when_all_containers_are_recreated_together(operator):
    """This comes last, because a recovery after it would wait for the long lease."""
    before = operator.containers()
    with operator.resuming():
        operator.shell("docker compose --profile nodes down; ./rollout.sh")
    assert not set(before.values()) & set(operator.containers().values())
