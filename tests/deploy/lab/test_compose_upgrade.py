"""The upgrade of compose.md, to the compiled image. It has its own file so that it compiles beside the other tests."""

from tests.deploy.lab.compose import compose_host
from tests.deploy.lab.operator import RELEASED

# The release's own Dockerfile always compiles, and not every machine allows its limit on open files.
START_THE_RELEASE = """
cp ticketing/{Dockerfile,.dockerignore,constraints.txt} released
docker build --build-arg COMPILE=0 -t ticketing:local released
ticketing init --host node-1 --host node-2 --host node-3
ticketing deploy compose
cd ticketing-cluster/deploy/compose
sed -i /nofile/d compose.yaml
docker compose up -d
"""


def test_upgrade_from_the_last_release_to_the_compiled_image(installation, tmp_path_factory):
    with compose_host(tmp_path_factory.mktemp("machines"), installation(RELEASED), compiled=True) as operator:
        operator.within_s = 3600
        operator.machine.check("cp -r /srv/checkout released", user=operator.user)
        operator.shell(START_THE_RELEASE)
        operator.shell("cd ticketing-cluster/deploy/compose")
        before = operator.healthy()
        with operator.client():
            operator.follow("compose", "Upgrade")
        assert operator.healthy()["domain"] == before["domain"]
        assert "no service selected" in operator.try_shell("docker compose up -d").stderr
        for node in operator.containers():
            assert "(compiled)" in operator.shell(f"docker compose exec -T {node} ticketing --version")

        freeze = "docker compose exec -T node-1 pip --no-cache-dir freeze --exclude ticketing-server"
        installed = set(operator.shell(freeze).split())
        assert installed
        assert installed < set(operator.shell("cat ~/ticketing/constraints.txt").split())
