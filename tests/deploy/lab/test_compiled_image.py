"""The image as the Dockerfile builds it by default. It has its own file so that it compiles beside the other tests."""

from tests.deploy.lab.compose import compose_host


def test_compiled_image_serves_locks_and_contains_only_pinned_packages(installation, tmp_path_factory):
    with compose_host(tmp_path_factory.mktemp("machines"), installation(), compiled=True) as operator:
        operator.within_s = 1800
        operator.follow("compose", "Start the cluster")
        in_node = "docker compose exec -T node-1"
        assert "(compiled)" in operator.shell(f"{in_node} ticketing --version")
        installed = operator.shell(f"{in_node} pip --no-cache-dir freeze --exclude ticketing-server").split()
        assert installed
        assert set(installed) < set(operator.shell("cat ~/ticketing/constraints.txt").split())
        with operator.client():
            operator.follow("compose", "Restart and reconfigure")
