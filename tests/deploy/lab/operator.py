"""Follows the operations pages on the lab's machines, and runs the client beside them."""

import contextlib
import json
from itertools import pairwise
from pathlib import Path

from tests.deploy.lab.machines import wait_for
from tests.support.runbook import commands

OPERATOR = "ops"
CLIENT = Path(__file__).with_name("client.py")
HOSTS = {f"node-{number}": f"{letter}.example" for number, letter in enumerate("abcde", start=1)}
NOT_ACQUIRED, BUSY, UNREACHABLE, REFUSED, UNHEALTHY, REMOVED = 3, 4, 7, 8, 9, 12


class Operator:
    """Works on the machine `ops`, as `user`. The other prompts of a page are root's on those machines."""

    user = "root"
    ticketing = "ticketing"
    client_command = "/opt/ticketing/bin/python /srv/client.py /root/ticketing-cluster/client.toml"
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

    def fencing_token(self):
        token = self.run("acquire probe --wait 30 --lease 20")["token"]
        self.run(f"release probe {token}")
        return int(token)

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
    def client(self):
        """Run the client during the block. It must keep its lock throughout, and get grants before and after."""
        self._start_client()

        def lines():
            text = self._client_log()
            assert "Traceback" not in text, text[-3000:]
            return text.splitlines()

        def tokens():
            return [int(line.split()[1]) for line in lines() if line.startswith("granted ")]

        try:
            wait_for(lambda: "holding" in lines() and tokens(), "the client holds its lock")
            held = self.run("locks show held")
            yield
            count = len(tokens())
            wait_for(lambda: len(tokens()) > count + 2, "the client gets further grants")
            assert self.run("locks show held")["lock"]["token"] == held["lock"]["token"]
        finally:
            self._stop_client()
        assert lines()[-1] == "released"
        assert tokens() == sorted(set(tokens()))
        times = [float(line.split()[2]) for line in lines() if line.startswith("granted ")]
        print(f"The longest pause between two grants was {max(b - a for a, b in pairwise(times)):.2f} s.")

    def _start_client(self):
        self.machine.write({"/srv/client.py": CLIENT.read_text(), "/srv/client.log": ""})
        options = "--collect -u client -p KillMode=mixed -p StandardOutput=append:/srv/client.log"
        self.machine.check(f"systemd-run {options} {self.client_command}")

    def _client_log(self):
        return self.machine.path("/srv/client.log").read_text()

    def _stop_client(self):
        self.machine.check("systemctl stop client || true")
