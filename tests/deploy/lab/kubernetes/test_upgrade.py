"""kubernetes/upgrade.md: everything that replaces the pods of a running release."""

import contextlib
import shlex

from tests.deploy.lab import layers
from tests.deploy.lab.kubernetes.operator import ADMIN, CHANGE, CHART, SMALL, is_ready, own_namespace
from tests.deploy.lab.machines import wait_for
from tests.support.releases import LAST_RELEASE, LAST_VERSION
from ticketing import __version__

DIGEST_OF_SOURCES = "find ticketing -name '*.py' | LC_ALL=C sort | xargs sha256sum | sha256sum"


@contextlib.contextmanager
def rollout(operator):
    """The block must replace every pod while the client holds its lock, and each node must resume."""
    pods, nodes = operator.pod_ids(), operator.node_ids()
    with operator.client():
        yield
        # The command must not return before the rollout has ended.
        assert not set(pods.values()) & set(operator.pod_ids().values())
        assert all(map(is_ready, operator.pods().values()))
    assert operator.node_ids() == nodes


def wait_until_one_pod_crashes(operator, before):
    """The rollout must stop at the first pod. `before` has the pods' earlier ids."""

    def crashes():
        status = operator.pods().get("ticketing-node-3", {}).get("status", {})
        return max((each["restartCount"] for each in status.get("containerStatuses", ())), default=0)

    wait_for(lambda: crashes() >= 2, "the new pod crashes repeatedly")
    assert replaced(operator, before) == ["ticketing-node-3"]


def replaced(operator, before):
    return [name for name, found in operator.pod_ids().items() if found != before[name]]


def assert_runs(operator, checkout, tag, version):
    """Every pod must have the checkout's sources. Between releases, the working tree has the last one's version."""
    assert (operator.images(), operator.versions()) == ({tag}, {version})
    wanted = operator.shell(f"(cd {checkout} && {DIGEST_OF_SOURCES})")
    script = shlex.quote(f"cd /opt/ticketing/lib/python*/site-packages && {DIGEST_OF_SOURCES}")
    for pod in (*operator.pods(), "deploy/ticketing-admin"):
        assert wanted in operator.shell(f"kubectl exec {pod} -- sh -c {script}")


def install_the_last_release(operator):
    operator.lab.load({"last": []}, LAST_RELEASE)
    layers.copy_source(operator.machine.path(f"{operator.home}/released"), LAST_RELEASE)
    operator.follow(
        "kubernetes",
        "Install",
        {CHART: f"~/released/ticketing/deploy/chart {SMALL}", "ticketing:1 --wait": "ticketing:last --wait"},
    )
    operator.shell(f"{ADMIN} token add --name billing")


def test_last_release_upgrades_rolls_back_and_gets_its_id_under_load(lab):
    """This comes first, so that the other tests' release does not run beside it."""
    with own_namespace(lab) as operator:
        install_the_last_release(operator)
        assert_runs(operator, "~/released", "last", LAST_VERSION)
        operator.client_image = "last"  # Its library rejects a file with an ID.
        client, nodes = operator.get("secret ticketing-client")["data"], operator.node_ids()
        with operator.client("billing"):
            operator.follow(
                "kubernetes/upgrade", "Upgrade", {"--wait": "--set settings.history.enabled=false --wait"}
            )
            assert_runs(operator, "~/ticketing", "2", __version__)
            assert operator.get("secret ticketing-client")["data"] == client
            assert operator.identity() == (2, None)
            settings = operator.secret_file("nodes", "node-1.toml")
            assert (b"auto_recover" in settings, b"stop_wait_s = 5\n" in settings) == (True, True)
            assert "error" not in operator.shell("kubectl logs deploy/ticketing-admin")
            assert operator.pods()[operator.pod]["spec"]["terminationGracePeriodSeconds"] == 640

            operator.shell(
                f"helm upgrade ticketing {CHART} --set image=registry.example/ticketing:2 {SMALL} --wait"
            )
            operator.shell("helm rollback ticketing 1 --wait")
            assert_runs(operator, "~/released", "last", LAST_VERSION)

            operator.follow("kubernetes/upgrade", "Upgrade")
            assert_runs(operator, "~/ticketing", "2", __version__)
            pods = operator.pod_ids()
            assert operator.identity() == (2, None)
            output = operator.follow("UPGRADING.md", "Finish the upgrade with Helm")
            version, cluster_id = operator.identity()
            assert (version, f"the ID {cluster_id}" in output) == (3, True)
            assert (operator.pod_ids(), operator.node_ids()) == (pods, nodes)

            operator.follow("kubernetes/upgrade", "Change a setting")
            operator.shell("kubectl delete pod --selector app.kubernetes.io/component=admin")
            operator.shell("kubectl rollout status deploy/ticketing-admin")
            operator.follow("kubernetes/workers", "Replace a lost volume")
            assert operator.identity() == (3, cluster_id)
            assert operator.get("secret ticketing-client")["data"] == client

        operator.follow("UPGRADING.md", "Add the ID with Helm")
        assert cluster_id.encode() in operator.secret_file("client", "client.toml")
        operator.shell("helm test ticketing")


def test_new_release_has_an_id(operator):
    version, cluster_id = operator.identity()
    assert (version, cluster_id.encode() in operator.secret_file("client", "client.toml")) == (3, True)


def test_upgrade_and_rollback_lose_no_lock(operator):
    with rollout(operator):
        operator.follow("kubernetes/upgrade", "Upgrade")
    assert operator.images() == {"2"}
    with rollout(operator):
        operator.follow("kubernetes/upgrade", "Roll back")
    assert operator.images() == {"1"}


def test_rollback_during_a_rollout_stops_no_second_node(operator):
    def is_replaced():
        return operator.pod_ids().get("ticketing-node-2") != before

    before, nodes = operator.pod_ids()["ticketing-node-2"], operator.node_ids()
    with operator.client():
        operator.shell(f"{CHANGE} --set image=registry.example/ticketing:2")
        wait_for(is_replaced, "the rollout reaches the second pod")
        log = operator.shell(
            "kubectl logs --follow ticketing-node-3 & helm rollback ticketing --wait && wait"
        )
        assert "stop approved by" in log
    assert (operator.images(), operator.node_ids()) == ({"1"}, nodes)


def test_broken_image_stops_the_rollout_at_one_pod(operator):
    before = operator.pod_ids()
    with operator.client():
        broken = {"ticketing:2 --wait": "ticketing:broken --wait --timeout 15s && exit 1 || true"}
        assert "UPGRADE FAILED" in operator.follow("kubernetes/upgrade", "Upgrade", broken)
        wait_until_one_pod_crashes(operator, before)
        operator.follow("kubernetes/upgrade", "Roll back")
        assert (replaced(operator, before), operator.images()) == (["ticketing-node-3"], {"1"})
    operator.healthy()


def test_changed_setting_restarts_the_pods(operator):
    with rollout(operator):
        operator.follow("kubernetes/upgrade", "Change a setting")
    for number in (1, 2, 3):
        assert "sessions = 30000" in operator.shell(
            f"kubectl exec ticketing-node-{number} -- cat node-{number}.toml"
        )


def test_restart_loses_no_lock(operator):
    with rollout(operator):
        operator.follow("kubernetes/upgrade", "Restart")
