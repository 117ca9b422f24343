"""Run the commands of docs/operations on hosts in network namespaces, with TLS and sshd, under load."""

import asyncio
import json
import time

import pytest

from tests.e2e.waiting import until
from tests.operations.machines import OPERATOR, running_machines
from tests.operations.runbook import Line, read_page, sections
from tests.operations.sshd import SERVICE_UID
from tests.workload.load import Progress
from tests.workload.process import Client
from tests.workload.workers import FINISH_S

pytestmark = [pytest.mark.process, pytest.mark.slow]

HOSTS = {f"node-{number}": f"{letter}.example" for number, letter in enumerate("abcde", start=1)}
BUSY, UNREACHABLE, REFUSED, UNHEALTHY, REMOVED = 4, 7, 8, 9, 12


def test_page_parser():
    text = (
        "## One\n```console\nops$ this\noutput\na.example# that\n```\nops$ no\n## Two\n```sh\nops$ no\n```\n"
    )
    assert sections(text) == {"One": [Line("ops", "this"), Line("a.example", "that")]}


class Operator:
    def __init__(self, machines):
        self.machines = machines

    def follow(self, page, section=None):
        """Run a page or one of its sections."""
        found = read_page(page)
        for line in found[section] if section else (line for lines in found.values() for line in lines):
            if line.command == "ticketing form --yes":
                self.wait_for(lambda status: all(node["reachable"] for node in status["nodes"]))
                # The test has released every lock, so it need not wait out old leases.
                line = line._replace(command=f"{line.command} --first")
            self.machines.execute(line)

    def run(self, command, code=0):
        result = self.machines.run("ticketing", *command.split(), "-o", "json")
        assert code in (None, result.returncode), result
        return json.loads(result.stdout)

    def wait_for(self, condition):
        """Return the first cluster status that meets a precondition of the next step."""
        deadline = time.monotonic() + 60
        while "nodes" not in (status := self.run("status", None)) or not condition(status):
            assert time.monotonic() < deadline, status
            time.sleep(0.2)
        return status

    def healthy(self):
        return self.wait_for(lambda status: status["served"] and not status["faults"])

    def fencing_token(self):
        token = self.run("acquire probe --wait 10 --lease 20")["token"]
        self.run(f"release probe {token}")
        return int(token)


@pytest.fixture
def operator(tmp_path):
    with running_machines(tmp_path, list(HOSTS.values())) as machines:
        operator = Operator(machines)
        operator.follow("set-up", "Create the configuration")
        # These hosts are already prepared. tests/deploy runs install.sh.
        operator.follow("set-up", "Start the cluster")
        yield operator


class Load:
    """The workload, as a process on the operator's machine."""

    def __init__(self, machines, folder):
        self.client = Client(
            OPERATOR, folder, machines.network, machines.home / "ticketing-cluster/client.toml"
        )
        self.client.start()
        self.progress = Progress(self.client.files[0])

    def await_event(self, what, count=1):
        asyncio.run(until(lambda: self.progress.count(what) >= count, f"the workload logs {what!r}", 30))

    def await_grant(self):
        asyncio.run(self.progress.granted_since(time.monotonic(), 30))

    def reopen(self):
        count = self.progress.count("reopened")
        self.client.tell_to_reopen()
        self.await_event("reopened", count + 1)

    def finish_and_check(self):
        self.client.tell_to_finish()
        self.client.finished(time.monotonic() + FINISH_S)
        assert not self.client.errors
        assert len(self.progress.grants) > 100
        self.progress.check()


@pytest.fixture
def load(operator, tmp_path):
    load = Load(operator.machines, tmp_path)
    try:
        load.await_event("kept")
        yield load
    finally:
        load.client.end()


def test_rotations_fail_no_acquire(operator, load):
    machines = operator.machines
    operator.follow("set-up", "Change the configuration")
    operator.follow("share-a-cluster")
    node = machines.hosts["a.example"].path("/var/lib/ticketing/node-1")
    record = (node / "state/record.json").read_bytes()
    revoked = {
        "Client token": "acquire key --config before",
        "Admin token": "status --config before",
        "Certificate authority": "acquire key --config before",
    }
    for title, lines in read_page("rotate-credentials").items():
        assert len(lines) <= 2
        machines.execute(Line("ops", "rm -rf before; cp -r ticketing-cluster before"))
        files = [(node / name).read_bytes() for name in ("node.toml", "tls/node.key")]
        for line in lines:
            machines.execute(line)
            load.reopen()
            load.await_grant()
        assert files != [(node / name).read_bytes() for name in ("node.toml", "tls/node.key")]
        if title in revoked:
            operator.run(revoked.pop(title), REFUSED)
    assert not revoked
    operator.run("status --config ticketing-cluster/tokens/support")
    findings = operator.run("doctor")["findings"]
    assert [finding["verdict"] for finding in findings if finding["check"] == "state"] == ["ok"]
    load.finish_and_check()
    assert load.progress.count("refused") == 0
    assert (node / "state/record.json").read_bytes() == record
    assert {path.stat().st_uid for path in node.rglob("*")} == {SERVICE_UID}


def test_replacement_and_restarts_lose_no_lock(operator, load):
    machines, first = operator.machines, operator.healthy()
    machines.hosts["b.example"].power_off("node-2")
    load.await_grant()
    operator.run("status --check", UNHEALTHY)
    operator.follow("replace-a-node", "If the disk is intact")

    machines.network.cut("b.example")
    operator.wait_for(lambda status: status["served"] and not status["nodes"][1]["reachable"])
    operator.follow("replace-a-node", "Move to a new host")
    before = operator.healthy()
    assert before["nodes"][1]["admin"] == "d.example:7225"
    assert "d.example" in machines.hosts["a.example"].path("/var/lib/ticketing/node-1/node.toml").read_text()
    machines.network.reconnect("b.example")
    assert machines.hosts["b.example"].exit_code("node-2", within_s=30) == REMOVED

    # The restarts then prove that new links work with rotated credentials.
    operator.run("token rotate --kind peer")
    operator.run("cert rotate")
    operator.follow("restart-and-upgrade")
    load.await_grant()
    after = operator.healthy()
    assert (after["domain"], after["redundancy"]) == (first["domain"], 1)
    for old, new in zip(before["nodes"], after["nodes"], strict=True):
        assert int(new["node_id"]) > int(old["node_id"])
    load.finish_and_check()


def test_monitoring_clocks_and_quorum_loss(operator, load):
    hosts, first = operator.machines.hosts, operator.healthy()
    asyncio.run(load.progress.more(101))
    operator.follow("monitoring")

    followers = [hosts[HOSTS[node["place"]]] for node in first["nodes"] if node["place"] != first["leader"]]
    for host, offset in zip(followers, ("+1800s", "-1800s"), strict=True):
        host.set_clock(offset)
    operator.wait_for(lambda status: status["served"] and status["clock"]["gate"] == "closed")
    operator.follow("clocks")
    operator.run("acquire now --wait 0", BUSY)
    for host in followers:
        host.set_clock("+0")
    operator.healthy()
    load.await_grant()
    load.finish_and_check()

    before = operator.fencing_token()
    for name in ("node-1", "node-2"):
        hosts[HOSTS[name]].power_off(name)
    operator.wait_for(lambda status: not status["served"])
    operator.run("status --check", UNREACHABLE)
    operator.follow("quorum-loss")
    assert operator.healthy()["domain"] != first["domain"]
    assert operator.fencing_token() > before


def test_lost_directory_resize_and_destroyed_host(operator):
    hosts, tokens = operator.machines.hosts, [operator.fencing_token()]
    operator.follow("set-up", "Back up the cluster directory")
    lose = "rm -r ticketing-cluster; tar -xf ticketing-cluster.tgz ticketing-cluster/ca/ca.key"
    operator.machines.execute(Line("ops", lose))
    operator.follow("set-up", "If the cluster directory is lost")

    operator.follow("resize", "Grow to five nodes")
    operator.wait_for(lambda status: status["redundancy"] == 2)
    tokens.append(operator.fencing_token())
    operator.follow("resize", "Shrink to three nodes")
    for name in ("node-4", "node-5"):
        assert hosts[HOSTS[name]].exit_code(name) == REMOVED
    tokens.append(operator.fencing_token())

    for name in ("node-1", "node-2", "node-3"):
        hosts[HOSTS[name]].power_off(name)
    for name in ("node-1", "node-3"):
        hosts[HOSTS[name]].systemctl("start", f"ticketing@{name}")
    operator.wait_for(lambda status: status["diagnosis"]["state"] == "majority_lost")
    operator.follow("replace-a-node", "If the majority is lost too")
    operator.run("form --first --yes", None)
    assert operator.healthy()["nodes"][1]["admin"] == "d.example:7225"
    tokens.append(operator.fencing_token())
    assert tokens == sorted(set(tokens))
    hosts["b.example"].systemctl("start", "ticketing@node-2")
    assert hosts["b.example"].exit_code("node-2", within_s=30) == REMOVED
