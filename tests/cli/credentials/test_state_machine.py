"""Random sequences of operator commands, killed at random points, while nodes and SSH fail.

After every file write and every reload:
- any two running nodes can authenticate each other;
- every running node accepts the files that applications and operators have;
- no node accepts a credential again after all nodes have dropped it.
At the end, repeating the unfinished commands must bring all nodes to the same credentials.

Set TICKETING_OPERATOR_SEEDS to run more seeds.
"""

import itertools
import os
import random

import pytest

from tests.cli.credentials.hosts import INTERRUPTED, NODES, trusts
from ticketing.config.credentials.certificate_files import load_certificates
from ticketing.config.credentials.secret_files import KINDS, by_fingerprint
from ticketing.config.directory.cluster import ClusterDirectory
from ticketing.config.replacement import unfinished_replacements

pytestmark = pytest.mark.slow

STEPS = 40
SEEDS = int(os.environ.get("TICKETING_OPERATOR_SEEDS", "4"))
ROTATE = {kind: f"token rotate --kind {kind}" for kind in KINDS} | {
    "ca": "cert rotate --ca",
    "certificate": "cert rotate",
}


class Machine:
    def __init__(self, hosts, seed):
        self.hosts, self.random = hosts, random.Random(seed)
        # Each run concentrates on two kinds, so that their commands interleave often.
        self.kinds = [list(ROTATE)[seed % 4], self.random.choice(list(ROTATE))]
        self.last_loaded, self.seen, self.revoked, self.violations = {}, set(), set(), []
        self.application = {}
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
        for name, process in running.items():
            for kind in ("client", "admin"):
                if not {self.application[kind], self.hosts.token(kind)} <= set(process.secrets[kind]):
                    self.violations.append(f"{name} rejects the {kind} token in use")
            if not trusts(self.application["ca"], process.certificate):
                self.violations.append(f"applications reject {name}")
            self.last_loaded[name] = set().union(*process.fingerprints.values())
        loaded = set().union(*self.last_loaded.values())
        if loaded & self.revoked:
            self.violations.append(f"revived {loaded & self.revoked}")
        self.seen |= loaded
        self.revoked |= self.seen - loaded

    def run(self, command, code=None, kill_after=None):
        result = self.hosts.run(command, code, kill_after=kill_after)
        print(f"{command} (kill after {kill_after}) -> {self.hosts.code}")
        self.check()
        assert not self.violations
        if result.get("state") == "waiting":
            self.deliver(result["kind"])
        return result

    def choose_command(self, step):
        choice, kind = self.random.choice, self.random.choice(self.kinds)
        cluster = ClusterDirectory(self.hosts.root)
        if (pending := unfinished_replacements(cluster)) and self.random.random() < 0.6:
            return f"node replace --node {choice(list(pending))} --yes {choice(['', '', '--undo'])}"
        if self.random.random() < 0.08:
            return f"node replace --node {choice(NODES)} --host new{step}.example --yes {choice(['', '--no-wait'])}"
        commands = [ROTATE[kind], f"{ROTATE[kind]} --finish"] * 2 + [
            "config push",
            f"config push --node {choice(NODES)}",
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
        for name in NODES:
            if chance() < 0.5:
                hosts.load(name)  # It starts, or it notices changed files.
            elif chance() < 0.05:
                hosts.running.pop(name, None)
        hosts.ssh_down = {
            directory.parent.name for directory in hosts.directories.values() if chance() < 0.03
        }
        kill_after = int(self.random.expovariate(1 / 9)) if chance() < 0.5 else None
        self.run(self.choose_command(number), kill_after=kill_after)

    def recover(self):
        hosts, cluster = self.hosts, ClusterDirectory(self.hosts.root)
        hosts.ssh_down = set()
        for name in unfinished_replacements(cluster):
            self.run(f"node replace --node {name} --undo")
            if hosts.code:
                self.run(f"node replace --node {name}", 0)
        self.run("config push", 0)
        for name in NODES:
            hosts.load(name)
        for kind in ClusterDirectory(hosts.root).operations.rotations:
            if self.run(ROTATE[kind], 0)["state"] == "waiting":
                assert self.run(f"{ROTATE[kind]} --finish", 0)["state"] == "done"
        assert [(row["changed"], row["reload"]) for row in self.run("config push", 0)["nodes"]] == [
            ([], "reloaded")
        ] * 3
        assert all(hosts.accepted(kind) for kind in KINDS)
        assert not ClusterDirectory(hosts.root).operations.rotations


@pytest.mark.parametrize("seed", range(SEEDS))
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
