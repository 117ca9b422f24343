"""The procedures of the operations manual, each on a new cluster under systemd."""

import pytest

from tests.deploy.lab import layers
from tests.deploy.lab.machines import wait_for
from tests.deploy.lab.operator import (
    HOSTS,
    REFUSED,
    REMOVED,
    UNHEALTHY,
    UNREACHABLE,
)
from tests.support.releases import LAST_RELEASE, LAST_VERSION
from tests.support.runbook import commands
from ticketing import __version__

GENERATED_UNIT = "/root/ticketing-cluster/deploy/systemd/ticketing@.service"
INSTALLED_FROM_THE_CHECKOUT = """
cd checkout
for file in $(find ticketing -name '*.py'); do cmp $file /opt/ticketing/lib/python3*/site-packages/$file || exit; done
"""
"""The working tree can have the version number of the last release, so only the files tell the two apart."""
ROTATIONS = (
    ("credentials/rotate-secrets", "Client token"),
    ("credentials/rotate-secrets", "Admin token"),
    ("credentials/rotate-secrets", "Peer secret"),
    ("credentials/certificates", "Node certificates"),
    ("credentials/certificates", "Certificate authority"),
)


@pytest.fixture
def operator(systemd_cluster):
    """The operator performs every procedure here, including recovery."""
    with systemd_cluster(init="ticketing init --no-auto-recover") as operator:
        yield operator


def assert_retired(host, name):
    """The node exits with 12, and systemd leaves it at that."""
    wait_for(lambda: host.unit(f"ticketing@{name}", "ActiveState") == "failed", f"{name} exits")
    assert host.unit(f"ticketing@{name}", "ExecMainStatus") == str(REMOVED)


def restart_into(operator, commit=None):
    """Follow the upgrade's commands with a checkout of the working tree, or of a commit."""
    for machine in operator.machines.values():
        if machine.is_on:
            machine.check("rm -rf checkout")
            layers.copy_source(machine.path("/root/checkout"), commit)
    operator.follow("restart-and-upgrade", "Upgrade")
    for host in HOSTS.values():
        operator.machines[host].check(INSTALLED_FROM_THE_CHECKOUT)


def test_upgrade_and_rollback_lose_no_lock(systemd_cluster):
    with systemd_cluster(LAST_RELEASE, finished=False) as operator, operator.client():
        operator.within_s = 900  # One command installs every dependency on three hosts.
        before = operator.healthy()
        restart_into(operator)
        assert operator.versions() == {__version__}
        restart_into(operator, LAST_RELEASE)
        assert operator.versions() == {LAST_VERSION}
        restart_into(operator)
        with operator.finishing_the_upgrade():
            operator.follow("UPGRADING.md", "Finish the upgrade")
        after = operator.healthy()
        assert after["domain"] == before["domain"]
        for old, new in zip(before["nodes"], after["nodes"], strict=True):
            host, unit = operator.machines[HOSTS[new["place"]]], f"ticketing@{new['place']}"
            assert new["node_id"] == old["node_id"]
            assert (old["version"], new["version"]) == (LAST_VERSION, __version__)
            installed = host.path(host.unit(unit, "FragmentPath"))
            assert installed.read_text() == operator.machine.path(GENERATED_UNIT).read_text()
            assert host.unit(unit, "NeedDaemonReload") == "no"
            assert host.check(f"journalctl -q -p notice..notice -t ticketing -u {unit}")
            host.check(f"grep -P 'Seccomp:\\t2' /proc/{host.unit(unit, 'MainPID')}/status")
            assert host.unit(unit, "StartLimitIntervalUSec") == "0"


def test_rotations_lose_no_lock_and_revoke_the_old_credentials(operator):
    node = operator.machines["a.example"].path("/var/lib/ticketing/node-1")
    revoked = {
        "Client token": "acquire key --config before",
        "Admin token": "status --config before",
        "Certificate authority": "acquire key --config before",
    }
    with operator.client():
        operator.follow("configure", "Edit the files and push them")
        operator.follow("credentials/team-tokens", None)
        operator.follow("credentials/rotate-secrets", "Named token")
        operator.follow("credentials/revoke-a-token", "2. Remove the token")
        record = (node / "state/record.json").read_bytes()
        for page, title in ROTATIONS:
            operator.shell("rm -rf before; cp -r ticketing-cluster before")
            files = [(node / name).read_bytes() for name in ("node.toml", "tls/node.key")]
            for line in commands(page, title):
                # The client is still connected with the old token, so the command would ask.
                operator.shell(line.command.replace("--finish", "--finish --yes"))
                operator.fencing_token()
            assert files != [(node / name).read_bytes() for name in ("node.toml", "tls/node.key")]
            if title in revoked:
                operator.run(revoked.pop(title), REFUSED)
        assert not revoked
        assert (node / "state/record.json").read_bytes() == record
        operator.run("status --config ticketing-cluster/tokens/support")
        findings = operator.run("doctor")["findings"]
        assert [finding["verdict"] for finding in findings if finding["check"] == "state"] == ["ok"]
        assert operator.machines["a.example"].check("find /var/lib/ticketing/node-1 ! -user ticketing") == ""
        # Only new links prove that the nodes accept each other's new credentials.
        operator.follow("restart-and-upgrade", "Restart one node")


def test_replacement_loses_no_lock_and_retires_the_old_host(operator):
    old, first = operator.machines["b.example"], operator.healthy()
    with operator.client():
        old.check("systemctl stop ticketing@node-2")
        operator.run("status --check", UNHEALTHY)
        operator.follow("replace-a-node", "If the disk is intact")

        old.unplug()
        operator.wait_for(
            lambda status: status["served"] and not status["nodes"][1]["reachable"], "node-2 is gone"
        )
        operator.prepare("d.example")
        operator.follow("replace-a-node", "Move to a new host")
        assert operator.healthy()["nodes"][1]["admin"] == "d.example:7225"
        operator.machines["a.example"].check("grep d.example /var/lib/ticketing/node-1/node.toml")
        old.plug_in()
        assert_retired(old, "node-2")
    assert operator.healthy()["domain"] == first["domain"]


def test_resize_from_a_rebuilt_directory_loses_no_lock(operator):
    operator.follow("cluster-directory", "Back up the cluster directory")
    archive = "~/ticketing-backup/ticketing-cluster.tgz"
    operator.shell(f"rm -r ticketing-cluster; tar -xf {archive} ticketing-cluster/ca/ca.key")
    operator.follow("cluster-directory", "If the cluster directory is lost")
    operator.shell("ticketing deploy systemd")
    with operator.client():
        operator.prepare("d.example", "e.example")
        operator.follow("resize", "Grow to five nodes")
        assert operator.healthy()["redundancy"] == 2
        operator.follow("resize", "Shrink to three nodes")
        for name in ("node-4", "node-5"):
            assert_retired(operator.machines[HOSTS[name]], name)
        assert operator.healthy()["redundancy"] == 1


def test_recovery_after_quorum_loss_and_after_a_destroyed_host(operator):
    machines, tokens = operator.machines, [operator.fencing_token()]
    operator.follow("monitoring", "Check it by hand")
    operator.follow("incidents/clocks", "When grants stop")

    for host in ("a.example", "b.example"):
        machines[host].power_off()
    operator.wait_for(lambda status: not status["served"], "the cluster stops serving")
    operator.run("status --check", UNREACHABLE)
    for host in ("a.example", "b.example"):
        machines[host].boot()
    operator.wait_for(lambda status: all(node["reachable"] for node in status["nodes"]), "all nodes run")
    operator.follow("incidents/recover-by-hand", "Form the domain")
    operator.healthy()
    tokens.append(operator.fencing_token())

    for host in ("a.example", "b.example", "c.example"):
        machines[host].power_off()
    for host in ("a.example", "c.example"):
        machines[host].boot()
    operator.prepare("d.example")
    operator.wait_for(
        lambda status: status["diagnosis"]["state"] == "majority_lost", "the nodes know of the loss"
    )
    operator.follow("replace-a-node", "If the majority is lost too")
    operator.run("form --first --yes", None)  # No lock is held, so the test need not wait out old leases.
    assert operator.healthy()["nodes"][1]["admin"] == "d.example:7225"
    tokens.append(operator.fencing_token())
    assert tokens == sorted(set(tokens))
    assert_retired(machines["b.example"], "node-2")
