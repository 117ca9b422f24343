"""Random sequences of operator commands, killed at random points, while nodes, SSH and the power fail.

After every file write and every reload:
- any two running nodes can authenticate each other;
- every running node accepts the files that operators have, and those of an application that never restarts;
- no node accepts a credential again after all nodes have dropped it;
- every running node accepts a team's token from its addition until its removal begins, and none after the removal.
After every command, each replaced or removed host boots again:
- the node list refuses it, whatever its directory now holds;
- no list in any node's files refuses a current node.
At the end, repeating the unfinished commands must bring all files to the same credentials and node list.

Set TICKETING_OPERATOR_SEEDS to run more seeds in `make test-exhaustive`.
"""

import itertools
import os
import random

import pytest

from tests.operate.credentials.hosts import INTERRUPTED, trusts
from tests.support.sampling import sample
from ticketing.common.inputs.client_file import read_client_file
from ticketing.operate.config.credentials.certificate_files import load_certificates
from ticketing.operate.config.credentials.secret_files import KINDS, by_fingerprint
from ticketing.operate.config.directory.cluster import ClusterDirectory
from ticketing.operate.config.load import load_node
from ticketing.operate.config.replacement import unfinished_changes

pytestmark = pytest.mark.slow

STEPS = 40
SEEDS = int(os.environ.get("TICKETING_OPERATOR_SEEDS", "4"))
ROTATE = {kind: f"token rotate --kind {kind}" for kind in KINDS} | {
    "ca": "cert rotate --ca",
    "certificate": "cert rotate",
}


def resume(command):
    return command.words + " --yes"


class Machine:
    def __init__(self, hosts, seed):
        self.hosts, self.random = hosts, random.Random(seed)
        # Each run concentrates on two kinds, so that their commands interleave often.
        self.kinds = [list(ROTATE)[seed % 4], self.random.choice(list(ROTATE))]
        self.last_loaded, self.seen, self.revoked, self.violations = {}, set(), set(), []
        self.application = {}
        self.teams, self.removed_teams = {}, set()
        """The secret that each current team was given, and the secrets of removed teams."""
        for kind in ("client", "admin", "ca"):
            self.deliver(kind)
        hosts.on_effect = self.check

    def deliver(self, kind):
        """Give applications the current file."""
        if kind == "ca":
            self.application[kind] = load_certificates(self.hosts.root / "ca/ca.pem")
        elif kind != "peer":
            self.application[kind] = self.hosts.token(kind)

    def check(self):
        # Violations are collected, because the command under test would catch an AssertionError.
        running = self.hosts.running
        for one, other in itertools.permutations(running.values(), 2):
            if one.secrets["peer"][0] not in other.secrets["peer"] or not trusts(other.cas, one.certificate):
                self.violations.append(f"{other.spec.name} rejects {one.spec.name}")
        for name in self.last_loaded.keys() - self.hosts.directories.keys():
            del self.last_loaded[name]
        for name, process in running.items():
            for kind in ("client", "admin"):
                if not {self.application[kind], self.hosts.token(kind)} <= set(process.secrets[kind]):
                    self.violations.append(f"{name} rejects the {kind} token in use")
            if not trusts(self.application["ca"], process.certificate):
                self.violations.append(f"applications reject {name}")
            if set(self.teams.values()) - set(process.named) or self.removed_teams & set(process.named):
                self.violations.append(f"{name} rejects a current team or accepts a removed one")
            self.last_loaded[name] = set().union(*process.fingerprints.values())
        loaded = set().union(*self.last_loaded.values())
        if loaded & self.revoked:
            self.violations.append(f"revived {loaded & self.revoked}")
        self.seen |= loaded
        self.revoked |= self.seen - loaded

    def check_hosts(self):
        hosts, nodes = self.hosts, self.hosts.leader.nodes
        for old in map(load_node, (*hosts.retired, *hosts.root.glob("former/*"))):
            assert nodes.retires(old.name, old.spec.generation, old.settings.node.generation), old.file
        current = [load_node(directory) for directory in hosts.directories.values()]
        for node, other in itertools.product(current, repeat=2):
            listed = other.settings.node.node_list
            assert not listed.retires(node.name, node.spec.generation, node.settings.node.generation)
        if not unfinished_changes(ClusterDirectory(hosts.root)):
            assert set(read_client_file(hosts.root / "client.toml").addrs) == {
                spec.client for spec in nodes.nodes
            }

    def run(self, command, code=None, kill_after=None):
        result = self.hosts.run(command, code, kill_after=kill_after)
        print(f"{command} (kill after {kill_after}) -> {self.hosts.code}")
        self.check()
        assert not self.violations
        self.check_hosts()
        if result.get("state") == "waiting" and "kind" in result:
            self.deliver(result["kind"])
        return result

    def choose_command(self, step):
        choice, kind = self.random.choice, self.random.choice(self.kinds)
        cluster = ClusterDirectory(self.hosts.root)
        names, wait = self.hosts.leader.nodes.names, choice(["", "--no-wait"])
        if (pending := unfinished_changes(cluster)) and self.random.random() < 0.6:
            return f"{resume(choice(list(pending.values())))} {choice(['', '', '--undo'])}"
        if self.random.random() < 0.08:
            return f"node replace --node {choice(names)} --host new{step}.example --yes {wait}"
        if self.random.random() < 0.12:
            if len(names) == 3:
                return f"resize --nodes 5 --host new{step}.example,other{step}.example --yes {wait}"
            return f"resize --nodes 3 --remove {','.join(self.random.sample(names, 2))} --yes {wait}"
        commands = [ROTATE[kind], f"{ROTATE[kind]} --finish"] * 2 + [
            "config push",
            f"config push --node {choice(names)}",
        ]
        if kind in KINDS:
            token = choice(list(by_fingerprint(cluster.nodes(), kind)))
            commands += [
                f"token {words} --kind {kind}"
                for words in ("add", f"use {token}", "remove --old --yes", f"remove {token} --yes")
            ]
        else:
            commands += ["cert renew", "cert add-ca", "cert use-ca --yes", "cert remove-ca --yes"]
        command = choice(commands)
        # These commands are the operator's statement that applications have the file.
        rotation = cluster.operations.rotations.get(kind)
        if (
            "token remove" in command
            or "use-ca" in command
            or ("--finish" in command and rotation and rotation.announced)
        ):
            with cluster.lock():
                self.deliver(kind if kind in KINDS else "ca")
        return command

    def step(self, number):
        hosts, chance = self.hosts, self.random.random
        for name in list(hosts.directories):
            if chance() < 0.5:
                hosts.load(name)  # It starts, or it notices changed files.
            elif chance() < 0.05:
                hosts.running.pop(name, None)
        hosts.ssh_down = {
            directory.parent.name for directory in hosts.directories.values() if chance() < 0.03
        }
        kill_after = int(self.random.expovariate(1 / 9)) if chance() < 0.5 else None
        if chance() < 0.03 and not unfinished_changes(ClusterDirectory(hosts.root)):
            self.lose_power_and_a_host(number, kill_after)
        elif chance() < 0.15:
            self.add_or_remove_a_team(f"team{number}", kill_after)
        else:
            self.run(self.choose_command(number), kill_after=kill_after)

    def add_or_remove_a_team(self, name, kill_after):
        """A command that fails or is killed promises nothing, so the test then stops following that team."""
        if self.teams and self.random.random() < 0.5:
            name, secret = self.teams.popitem()
            self.run(f"token remove {name} --yes", kill_after=kill_after)
            self.removed_teams |= set() if self.hosts.code else {secret}
        else:
            self.run(f"token add --name {name} --prefix {name}/", kill_after=kill_after)
            if not self.hosts.code:
                self.teams[name] = read_client_file(self.hosts.root / "tokens" / name / "client.toml").token

    def lose_power_and_a_host(self, number, kill_after):
        hosts = self.hosts
        name = self.random.choice(hosts.leader.nodes.names)
        hosts.leader.lose_majority()
        for other in list(hosts.directories):
            hosts.load(other)
        del hosts.running[name]
        hosts.ssh_down = {hosts.directories[name].parent.name}
        command = f"node replace --node {name} --host new{number}.example --form --yes"
        self.run(command, kill_after=kill_after)
        if hosts.leader.lost or unfinished_changes(ClusterDirectory(hosts.root)):
            self.run(command, 0)

    def recover(self):
        hosts = self.hosts
        hosts.ssh_down = set()
        for name in list(hosts.directories):
            hosts.load(name)
        for subject, command in unfinished_changes(ClusterDirectory(hosts.root)).items():
            self.run(f"{resume(command)} --undo")
            if subject in unfinished_changes(ClusterDirectory(hosts.root)):
                self.run(resume(command), 0)
        self.run("config push", 0)
        for kind in ClusterDirectory(hosts.root).operations.rotations:
            if self.run(ROTATE[kind], 0)["state"] == "waiting":
                assert self.run(f"{ROTATE[kind]} --finish", 0)["state"] == "done"
        assert [(row["changed"], row["reload"]) for row in self.run("config push", 0)["nodes"]] == [
            ([], "reloaded")
        ] * len(hosts.leader.nodes.nodes)
        assert {process.nodes for process in hosts.running.values()} == {hosts.leader.nodes}
        assert all(hosts.accepted(kind) for kind in KINDS)
        assert not ClusterDirectory(hosts.root).operations.rotations


@pytest.mark.parametrize("seed", sample(range(SEEDS), [0]))
def test_operator_commands(make_hosts, seed):
    machine = Machine(make_hosts("ssh"), seed)
    machine.run("config push", 0)
    for number in range(STEPS):
        machine.step(number)
    machine.recover()


@pytest.mark.parametrize("kind", ROTATE)
def test_each_rotation_keeps_the_invariants_across_an_interruption(make_hosts, kind):
    machine = Machine(make_hosts("ssh"), 0)
    machine.run(ROTATE[kind], INTERRUPTED, kill_after=9)
    machine.recover()
    assert machine.revoked
