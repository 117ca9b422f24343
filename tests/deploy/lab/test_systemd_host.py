"""What depends on systemd itself: the unit, the journal, reboots and a power cut."""

import json
import os
import re

import pytest

from tests.deploy.lab.machines import Machine, wait_for
from tests.deploy.lab.operator import HOSTS
from tests.support.runbook import code_blocks

NODES = dict(list(HOSTS.items())[:3])
FAILED_STARTS = 6 if os.environ.get("TICKETING_TESTS_SHORT") else 21
"""The length of the network outage. With the back-off, 21 failed starts take over four minutes."""


@pytest.fixture(scope="module")
def operator(systemd_cluster):
    with systemd_cluster() as operator:
        yield operator


def journal(machine, unit, options=""):
    """Return the priority, the time in seconds and the fields of each line that the node logged in this boot."""
    rows = machine.check(f"journalctl -b -u {unit} -t ticketing -o json {options}", quiet=True).splitlines()
    return [
        (int(row["PRIORITY"]), int(row["__MONOTONIC_TIMESTAMP"]) / 1e6, json.loads(row["MESSAGE"]))
        for row in map(json.loads, rows)
    ]


def test_unit_is_hardened_and_never_gives_up(operator):
    host = operator.machines["a.example"]
    assert host.check("systemd-analyze verify ticketing@node-1.service 2>&1") == ""
    host.check("systemd-analyze security --threshold=20 ticketing@node-1 | tail -1; test $PIPESTATUS = 0")
    assert host.unit("ticketing@node-1", "StartLimitIntervalUSec") == "0"
    assert "/var/lib/ticketing/node-1/state" in host.unit("ticketing@node-1", "RequiresMountsFor").split()


def test_reload_restart_and_reboot_lose_no_lock_and_log_no_error(operator):
    with operator.client():
        operator.machines["a.example"].check("systemctl reload ticketing@node-1")
        operator.follow("restart-and-upgrade", "Restart all nodes")
        for name, host in NODES.items():
            lines = journal(operator.machines[host], f"ticketing@{name}")
            assert [fields["status"] for _, _, fields in lines if fields["event"] == "stopped"] == [13]
            levels = {(priority, fields["level"]) for priority, _, fields in lines}
            assert {(6, "info"), (5, "audit")} <= levels <= {(6, "info"), (5, "audit"), (4, "warning")}
        operator.machines[HOSTS[operator.healthy()["leader"]]].reboot()
        operator.healthy()


def test_mistakes_on_a_host_are_named(operator):
    host = operator.machines["d.example"]
    host.check("chmod 700 /opt/ticketing")
    done = operator.try_shell(
        "scp ticketing-cluster/deploy/systemd/* root@d.example: && ssh d.example sh install.sh"
    )
    assert (done.returncode, "the user ticketing cannot run" in done.stderr) == (2, True)
    host.check("chmod 755 /opt/ticketing; sh install.sh")

    host.check("systemctl start ticketing@node-4")
    wait_for(lambda: host.unit("ticketing@node-4", "ActiveState") == "failed", "the unit fails")
    assert host.unit("ticketing@node-4", "NRestarts") == "0"
    errors = host.check("journalctl -p err -u ticketing@node-4")
    assert "/var/lib/ticketing/node-4/node.toml: no such file" in errors
    assert "ticketing config push" in errors


def test_install_without_ssh_starts_the_node_and_never_replaces_its_files(operator):
    host, state = operator.machines["e.example"], "/var/lib/ticketing/node-1/state"
    host.check("ticketing init --nodes 1 --dir alone; mv alone/node-1 node-1-1; cp -r node-1-1 alone/node-1")
    host.check("ticketing deploy systemd --dir alone --out .")
    assert [host.run(f"sh install.sh {wrong}").returncode for wrong in ("node-9", "elsewhere/node-1")] == [
        2,
        2,
    ]
    host.check("sh install.sh node-1-1/; systemctl is-enabled ticketing@node-1")
    host.check("until ticketing status --check --config alone; do sleep 1; done")
    host.check(f"touch node-1-1/state/copied; sh install.sh node-1-1; test ! -e {state}/copied")
    host.power_off()


def test_timer_runs_a_job_on_one_host_and_stops_it_with_one_signal(operator):
    units = code_blocks("docs/guides/jobs/cron.md", "systemd timer", "ini")
    job = "#!/bin/bash\ntrap 'echo TERM; sleep 1; stop=1' TERM\necho started\nuntil [ $stop ]; do sleep 0.1; done\n"
    first, second = hosts = [operator.machines[name] for name in ("a.example", "b.example")]
    for host in hosts:
        host.write({re.match(r"# (\S+)", unit)[1]: unit for unit in units} | {"/opt/jobs/backup": job})
        operator.shell(
            f"tar -cC ticketing-cluster client.toml ca/ca.pem | ssh {host.name} 'tar -x --one-top-level=/etc/ticketing'"
        )
        host.check("systemctl enable --now backup.timer")

    def output(host):
        lines = host.check("journalctl -u backup -o cat", quiet=True).splitlines()
        return [line for line in lines if line in ("started", "TERM")]

    first.write({"/etc/systemd/system/backup.timer.d/now.conf": "[Timer]\nOnActiveSec=0\nAccuracySec=1\n"})
    first.check("systemctl daemon-reload; systemctl restart backup.timer")
    wait_for(lambda: output(first), "the timer starts the job")
    second.check("systemctl start backup")
    wait_for(lambda: second.unit("backup", "MainPID") == "0", "the other host skips the job")
    first.check("systemctl stop backup.timer backup")
    assert (output(first), output(second)) == (["started", "TERM"], [])
    for host in hosts:
        host.check("systemctl disable --now backup.timer; systemctl is-system-running")


def test_default_cluster_recovers_from_a_power_cut_with_a_late_network(operator):
    before, token = operator.healthy(), operator.fencing_token()
    assert "cannot work" not in operator.shell("ticketing status")
    # Two nodes listen on their host's own address, so they cannot start without it. The third listens on all.
    hosts = {f"ticketing@{name}": operator.machines[NODES[name]] for name in ("node-1", "node-2")}
    for name in ("node-1", "node-2"):
        operator.shell(rf"sed -i 's/\[::\]/{NODES[name]}/' ticketing-cluster/{name}/node.toml")
    operator.shell("ticketing config push")
    for step in (Machine.unplug, Machine.power_off, Machine.boot):
        for host in NODES.values():
            step(operator.machines[host])

    def kept_trying(unit, host):
        assert host.unit(unit, "ActiveState") != "failed", f"systemd gave up on {unit}"
        return int(host.unit(unit, "NRestarts")) >= FAILED_STARTS

    wait_for(lambda: all(kept_trying(*item) for item in hosts.items()), "the nodes keep trying", 600)
    for unit, host in hosts.items():
        times = [
            when for _, when, fields in journal(host, unit, "-p err") if fields["event"] == "cannot start"
        ]
        assert times[5] - times[4] >= 2 + 5, "the fifth failure must add 5 s to RestartSec"
    for host in NODES.values():
        operator.machines[host].plug_in()
    assert operator.healthy()["domain"] != before["domain"]
    assert operator.fencing_token() > token


def test_lock_survives_a_reboot_of_all_hosts(operator):
    """This comes last, because a recovery after it would wait for the long lease."""
    hosts = [operator.machines[host] for host in NODES.values()]
    with operator.resuming():
        Machine.reboot(*hosts)
