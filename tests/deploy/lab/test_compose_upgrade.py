"""The upgrade under Compose, and its rollback. It has its own file, because compiling the image takes many minutes."""

import pytest

from tests.deploy.lab.compose import PURE_PYTHON, compose_host
from tests.support.releases import LAST_RELEASE, LAST_VERSION
from ticketing import __version__

PREPARE_THE_RELEASE = """
docker build --build-arg COMPILE=0 -t ticketing:local -t ticketing:released released
ticketing init --host node-1 --host node-2 --host node-3
"""
START_THE_RELEASE = """
ticketing deploy compose
cd ticketing-cluster/deploy/compose
docker compose --profile nodes up -d
"""


@pytest.mark.parametrize("compiled", [True, False])
def test_upgrade_and_rollback_lose_no_lock(installation, tmp_path_factory, compiled):
    with compose_host(
        tmp_path_factory.mktemp("machines"),
        installation(LAST_RELEASE),
        compiled=compiled,
        release=LAST_RELEASE,
    ) as operator:
        operator.within_s = 3600
        operator.machine.check("cp -r /srv/checkout released", user=operator.user)
        operator.shell(PREPARE_THE_RELEASE)
        operator.remove_cluster_version()
        operator.shell(START_THE_RELEASE)
        operator.shell("cd ticketing-cluster/deploy/compose")
        before = operator.healthy()
        with operator.client():
            operator.follow("compose-maintenance", "Upgrade", None if compiled else PURE_PYTHON)
            assert operator.versions() == {__version__}
            operator.shell("docker tag ticketing:local ticketing:new")
            for tag, version in (("released", LAST_VERSION), ("new", __version__)):
                operator.shell(f"docker tag ticketing:{tag} ticketing:local; ./rollout.sh")
                assert operator.versions() == {version}
                # Both images can have the same version number.
                image = operator.shell(f"docker image inspect --format '{{{{.Id}}}}' ticketing:{tag}").strip()
                assert {found for _, found in operator.containers().values()} == {image}
            with operator.finishing_the_upgrade():
                operator.shell("docker compose run --rm cli finish-upgrade --yes")
        assert operator.healthy()["domain"] == before["domain"]
        assert "no service selected" in operator.try_shell("docker compose up -d").stderr
        for node in operator.containers():
            version = operator.shell(f"docker compose exec -T {node} ticketing --version")
            assert (__version__ in version, "(compiled)" in version) == (True, compiled)

        freeze = "docker compose exec -T node-1 pip --no-cache-dir freeze --exclude ticketing-server"
        installed = set(operator.shell(freeze).split())
        assert installed
        assert installed < set(operator.shell("cat ~/ticketing/constraints.txt").split())
