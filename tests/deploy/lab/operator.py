"""Follows the operations pages on the lab's machines, and runs the client beside them."""

import contextlib
import json
import shlex
from itertools import pairwise
from pathlib import Path

from tests.deploy.lab.machines import wait_for
from tests.support.runbook import commands

OPERATOR = "ops"
CLIENT = Path(__file__).with_name("client.py")
HOSTS = {f"node-{number}": f"{letter}.example" for number, letter in enumerate("abcde", start=1)}
NOT_ACQUIRED, BUSY, UNREACHABLE, REFUSED, UNHEALTHY, REMOVED = 3, 4, 7, 8, 9, 12
_ASK_NODES = """
import json, pathlib
from ticketing.operate.api_client.port_forward import stop_forwards
from ticketing.operate.config.directory.cluster import ClusterDirectory
from ticketing.operate.credentials.reload import node_status
root = next(filter(pathlib.Path.exists, map(pathlib.Path, ("ticketing-cluster", "."))))
print(json.dumps([{expression} for status in map(node_status, ClusterDirectory(root).nodes())]))
stop_forwards()
"""


class Operator:
    """Works on the machine `ops`, as `user`. The other prompts of a page are root's on those machines."""

    user = "root"
    ticketing = "ticketing"
    manager = "ticketing"
    """How the commands that change the cluster directory are run."""
    manager_python = "/opt/ticketing/bin/python"
    """A Python that has the directory and the network of `manager`."""
    client_command = "/opt/ticketing/bin/python /srv/client.py"
    client_directory = "/root/ticketing-cluster"
    """Where the client finds the cluster directory."""
    within_s = 300
    """The time limit of one command."""
    wait_s, poll_s = 180, 0.5
    """The time limit of a wait for a status, and the pause between two requests for it."""

    def __init__(self, machines):
        self.machines = machines
        self.machine = machines[OPERATOR]
        self._directory = "."

    def follow(self, page, section, change=None):
        """Run a section of a page, and return the output. `change` maps parts of commands to their substitutes."""
        lines, change = commands(page, section), change or {}
        assert all(any(old in line.command for line in lines) for old in change)
        output = ""
        for host, command in lines:
            for old, new in change.items():
                command = command.replace(old, new)
            output += self.shell(command) if host == OPERATOR else self.machines[host].check(command)
        return output

    def prepare(self, *hosts):
        for host in hosts:
            self.machines[host].path("/")  # Boots it.
            self.follow("set-up", "Prepare each host", {"a.example": host})

    def try_shell(self, command, **options):
        return self.machine.run(
            f"cd {self._directory}; {command}", user=self.user, **{"within_s": self.within_s, **options}
        )

    def shell(self, command):
        """Run a command that must succeed, and return both of its streams. A `cd` lasts."""
        if command.startswith("cd "):
            self._directory = self.shell(f"true; {command}; pwd").strip()
            return ""
        done = self.try_shell(command)
        assert done.returncode == 0, done
        return done.stderr + done.stdout

    def run(self, command, code=0):
        """Run a `ticketing` command and return its JSON output. With `code=None`, any exit code is accepted."""
        done = self.try_shell(f"{self.ticketing} {command} -o json", quiet=code is None)
        assert code in (None, done.returncode), done
        return json.loads(done.stdout)

    def wait_for(self, condition, what):
        """Return the first cluster status that meets a precondition of the next step."""
        try:
            return wait_for(
                lambda: "nodes" in (s := self.run("status", None)) and condition(s) and s,
                what,
                self.wait_s,
                self.poll_s,
            )
        except AssertionError:
            self.try_shell(f"{self.ticketing} status")
            raise

    def healthy(self):
        return self.wait_for(
            lambda status: status["served"] and not status["faults"], "the cluster is healthy"
        )

    def versions(self):
        """Return the versions that the nodes of the healthy cluster run."""
        return {node["version"] for node in self.healthy()["nodes"]}

    def fencing_token(self):
        token = self.run("acquire probe --wait 30 --lease 20")["token"]
        self.run(f"release probe {token}")
        return int(token)

    def remove_cluster_version(self):
        """Make a directory from `init` look like that of a cluster from before 2.0, which has no ID."""
        files = "ticketing-cluster/node-*/node.toml ticketing-cluster/*.toml"
        self.shell(f"sed -i -E '/^cluster_(version|id) = /d' {files}")

    def identity(self):
        """Return the cluster version and the ID on which the nodes of the healthy cluster agree."""
        self.healthy()
        (found,) = set(map(tuple, self.ask_nodes("(status.cluster_version, status.cluster_id)")))
        return found

    def ask_nodes(self, expression):
        """Return the value of a Python expression for each node, in which `status` is that node's whole status."""
        script = shlex.quote(_ASK_NODES.format(expression=expression))
        done = self.try_shell(f"{self.manager_python} -c {script}", quiet=True)
        assert done.returncode == 0, done
        return json.loads(done.stdout)

    @contextlib.contextmanager
    def finishing_the_upgrade(self):
        """The cluster must refuse a weight before the block. After it, it must grant one and have an ID."""
        assert self.identity() == (1, None)
        weighted = "acquire pool --limit 3 --weight 2 --wait 30 --lease 1"
        refusal = self.try_shell(f"{self.ticketing} {weighted}")
        assert (refusal.returncode != 0, "finish-upgrade" in refusal.stderr) == (True, True)
        yield
        assert self.run(weighted)["slots"] == [0, 1]
        version, cluster_id = self.identity()
        assert (version, bool(cluster_id)) == (3, True)

    @contextlib.contextmanager
    def resuming(self):
        """The block may interrupt the service. The domain, its members and a lock with a 200 s lease must survive."""

        def members():
            status = self.healthy()
            return status["domain"], [node["node_id"] for node in status["nodes"]]

        before, token = members(), self.run("acquire seat --lease 200")["token"]
        yield
        assert members() == before
        self.run("acquire seat --wait 0", NOT_ACQUIRED)
        self.run(f"release seat {token}")
        assert self.fencing_token() > int(token)

    @contextlib.contextmanager
    def client(self, *teams):
        """Run the client during the block. It must keep its locks throughout, and get grants before and after.

        It uses the cluster's client token, and the named tokens `teams`.
        """
        self._start_client(teams)
        lines = self.client_lines

        def tokens():
            return [int(line.split()[1]) for line in lines() if line.startswith("granted ")]

        def held():
            return [self.run(f"locks show held-{n}")["lock"]["token"] for n in range(1 + len(teams))]

        try:
            wait_for(lambda: "holding" in lines() and tokens(), "the client holds its locks")
            before = held()
            yield
            count = len(tokens())
            wait_for(lambda: len(tokens()) > count + 2, "the client gets further grants")
            assert held() == before
        finally:
            self._stop_client()
        assert lines()[-1] == "released"
        assert tokens() == sorted(set(tokens()))
        times = [float(line.split()[2]) for line in lines() if line.startswith("granted ")]
        print(f"The longest pause between two grants was {max(b - a for a, b in pairwise(times)):.2f} s.")

    def client_lines(self):
        """Return what the client has printed. Fail if it has seen an error."""
        text = self._client_log()
        assert "Traceback" not in text, text[-3000:]
        return text.splitlines()

    def signal_client(self, name):
        self.machine.check(f"systemctl kill --kill-whom main --signal {name} client")

    def hand_out(self):
        """Give the client its current files. Here it reads them from the cluster directory."""

    def beside_directory(self, script):
        """Run a shell script in the directory that contains the cluster directory."""
        return self.shell(f"true; cd; {script}")

    def in_copy(self, command):
        """Run a `ticketing` command in the copy `before` of the cluster directory."""
        return self.try_shell(f"{self.manager} {command} --config before")

    def replace_compromised_node(self):
        self.machines["b.example"].power_off()
        self.prepare("d.example")
        self.follow("close-a-leak", "1. Cut off access")

    @contextlib.contextmanager
    def without_third_node(self):
        self.machines["c.example"].check("systemctl stop ticketing@node-3")
        yield
        self.machines["c.example"].check("systemctl start ticketing@node-3")

    def _start_client(self, teams):
        self.machine.write({"/srv/client.py": CLIENT.read_text(), "/srv/client.log": ""})
        options = "--collect -u client -p KillMode=mixed -p StandardOutput=append:/srv/client.log"
        folders = (self.client_directory, *(f"{self.client_directory}/tokens/{team}" for team in teams))
        files = " ".join(f"{folder}/client.toml" for folder in folders)
        self.machine.check(f"systemd-run {options} {self.client_command} {files}")

    def _client_log(self):
        return self.machine.path("/srv/client.log").read_text()

    def _stop_client(self):
        self.machine.check("systemctl stop client || true")
