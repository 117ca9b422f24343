"""A revoked secret stays revoked. See design/revocation.md."""

from random import Random

import pytest
from msgspec.structs import replace

from tests.server.node.fake_shell import OWNER, VirtualCluster
from tests.server.node.steps import voter
from tests.server.node.tokens import TEAM, files, log_in, outcomes, push, reply_to, start
from ticketing.common.units import MS, SECOND
from ticketing.protocol import frames
from ticketing.protocol.handshake import ClientHandshake
from ticketing.protocol.reports.revocations import fingerprint
from ticketing.server.node.errors import CannotError
from ticketing.server.node.management.revocations import CONFIRM_NS
from ticketing.server.node.peers.framing import PeerKind
from ticketing.server.node.peers.links import BUFFERED_MAX
from ticketing.server.node.settings import OperatorCommand
from ticketing.server.node.state_files import REVOKED

FILES = files(1, "kept", "leaked", admin=("admin", "admin 2"), team=TEAM) | {"listed_revoked": ()}


def revoke(machine, *secrets, everywhere=False):
    """Return which nodes have stored the revocation."""
    results, wanted = [], list(map(fingerprint, secrets))
    machine.call(lambda: machine.up.revocations.revoke(wanted, results.append, everywhere=everywhere))
    machine.world.until(lambda: results)
    return results[0]


def granted(client):
    return any(reply[0] in (frames.GRANTED, frames.GRANTED_WAITED) for reply in client.replies)


@pytest.fixture
def cluster():
    return start(FILES, FILES, FILES)


def test_a_cluster_without_revocations_writes_nothing(cluster):
    assert not any(REVOKED in machine.disk for machine in cluster.machines)
    assert cluster.leader.up.status().tokens.revoked == 0


def test_any_node_revokes_on_all_nodes_and_the_locks_keep_their_leases(cluster):
    team, kept = log_in(cluster.leader, "team"), log_in(cluster.leader, "kept")
    assert reply_to(cluster, team, b"a/1") == "G"
    assert revoke(cluster.followers[0], "team", "admin 2", everywhere=True).missing == []
    cluster.world.run(10 * MS)

    assert team.replies[-1][4] == b"auth_failed"
    assert reply_to(cluster, kept, b"other") == "G"
    for machine in cluster.machines:
        assert outcomes(machine, "team", "kept") == ["auth_failed", "ready"]
        assert [machine.up.admin_secret_removed(each) for each in ("admin", "admin 2")] == [False, True]
        tokens = machine.up.status().tokens
        assert (tokens.revoked_in_files, tokens.held, tokens.outdated) == (2, {"team": 1}, False)


def test_a_confirmation_waits_for_the_disks(cluster):
    for machine in cluster.followers:
        machine.disk_fails = True
    began_ns = cluster.world.now_ns
    assert not revoke(cluster.leader, "leaked").confirms(everywhere=False)
    assert cluster.world.now_ns - began_ns >= CONFIRM_NS

    cluster.followers[0].disk_fails = False
    assert revoke(cluster.leader, "leaked").confirms(everywhere=False)
    assert revoke(cluster.leader, "leaked", everywhere=True).missing == [cluster.followers[1].spec.name]


def test_a_node_with_another_node_list_does_not_count(cluster):
    for machine in cluster.followers:
        machine.up.local.settings = replace(machine.up.local.settings, generation=1)
    assert revoke(cluster.leader, "leaked").stored_on == (cluster.leader.spec.name,)


def test_a_leader_that_was_cut_off_sends_no_grant_that_it_had_proposed(cluster):
    cluster.cover_all_leases()
    leader, followers = cluster.leader, cluster.followers
    client = log_in(leader, "leaked")
    leader.call(lambda: client.send(frames.encode_q(0, 60, OWNER + 1, b"k")))
    for machine in followers:
        machine.pause()
    cluster.world.run(5 * MS)
    # The revocation and the acknowledgement then reach the leader in one iteration.
    leader.pause()
    followers[0].up.revocations.learn([fingerprint("leaked")], "a test")
    for machine in followers:
        machine.resume()
    cluster.world.run(5 * MS)
    leader.resume()
    cluster.world.run(SECOND)

    assert client.closed
    assert not granted(client)
    assert reply_to(cluster, log_in(leader, "kept"), b"k") == "G"


def test_a_full_link_is_closed_so_that_nothing_overtakes_the_set(cluster):
    leader, sender = cluster.leader, cluster.followers[0]
    leader.drops = lambda place, kind, _: kind == PeerKind.REVOKED and place != sender.spec.name
    for link in sender.links:
        if link.address == leader.spec.peer and not link.inbound:
            link.waiting_bytes = BUFFERED_MAX + 1
    revoke(sender, "leaked")
    cluster.world.run(100 * MS)
    assert leader.up.is_revoked("leaked")


def test_one_disk_or_one_file_keeps_the_set_through_a_crash_of_all_nodes(cluster):
    revoke(cluster.leader, "leaked", everywhere=True)
    for machine in cluster.machines:
        machine.kill()
    for machine in cluster.machines[1:]:
        del machine.disk[REVOKED]
    push(cluster.machines[1:2], {"listed_revoked": (fingerprint("team"),)})
    cluster.start()
    cluster.world.run(SECOND)
    for machine in cluster.machines:
        assert outcomes(machine, "leaked", "team", "kept") == ["auth_failed", "auth_failed", "ready"]


def test_a_token_that_is_only_missing_from_the_files_can_return(cluster):
    push(cluster.machines, files(2, "kept"))
    push(cluster.machines, FILES | {"token_revision": 3})
    cluster.world.run(SECOND)
    assert outcomes(cluster.leader, "leaked") == ["ready"]


def test_files_with_only_revoked_tokens_keep_authentication_on(cluster):
    revoke(cluster.leader, "leaked")
    assert not cluster.leader.up.status().tokens.admits_no_client
    push(cluster.machines, files(9, "leaked"))
    cluster.world.run(SECOND)
    assert outcomes(cluster.leader, "leaked", "") == ["auth_failed", "auth_failed"]
    assert cluster.leader.up.status().tokens.admits_no_client


def test_other_padding_does_not_bring_a_secret_back(cluster):
    push(cluster.machines, files(2, "kept", "padded "))
    revoke(cluster.leader, "padded ")
    push(cluster.machines, files(3, "kept", " padded"))
    cluster.world.run(SECOND)
    assert outcomes(cluster.leader, "padded", " padded") == ["auth_failed", "auth_failed"]


def test_a_full_set_refuses_a_request_and_confirms_nothing_more(cluster, monkeypatch):
    for module in ("clients.revoked", "management.revocations"):
        monkeypatch.setattr(f"ticketing.server.node.{module}.REVOKED_MAX", 1)
    revoke(cluster.leader, "leaked")
    with pytest.raises(CannotError) as refusal:
        revoke(cluster.leader, "team")
    assert refusal.value.reason == "full"
    assert not any(machine.logged("too many revoked secrets") for machine in cluster.machines)
    for secret in ("team", "kept"):
        push(cluster.machines, {"listed_revoked": (fingerprint(secret),)})
    assert [machine.logged("too many revoked secrets") for machine in cluster.machines] == [1] * 3


def test_an_unfinished_upgrade_has_no_set_and_a_stored_set_finishes_it():
    cluster = VirtualCluster(cluster_version=2)
    push(cluster.machines, FILES)
    cluster.start()
    cluster.settle()
    assert cluster.leader.up.status().tokens.revoked is None
    with pytest.raises(CannotError) as refusal:
        cluster.leader.up.revocations.revoke([fingerprint("leaked")], print, everywhere=False)
    assert refusal.value.reason == "unfinished_upgrade"

    restored = cluster.followers[0]
    restored.kill()
    restored.disk[REVOKED] = b'{"fingerprints": ["%s"]}' % fingerprint("leaked").encode()
    restored.start()
    cluster.world.run(3 * SECOND)
    assert [machine.up.local.cluster_version for machine in cluster.machines] == [3, 3, 3]
    assert all(machine.up.is_revoked("leaked") for machine in cluster.machines)


class Incident:
    """Operators with many copies of the files, on a cluster with faults."""

    def __init__(self, seed):
        self.rng = Random(seed)
        self.cluster = VirtualCluster(self.rng.choice((3, 3, 5)), resume_ns=900 * SECOND)
        self.machines, self.world = self.cluster.machines, self.cluster.world
        self.tokens, self.listed, self.revision = ["t0", "t1", "t2", "t3"], (), 0
        self.copies, self.confirmed, self.sessions, self.watched = [], [], [], []
        self.serial = self.requests = 4
        push(self.machines, self.new_files())
        self.cluster.start()
        self.cluster.settle()

    def new_files(self):
        self.revision += 1
        self.copies.append(files(self.revision, "kept", *self.tokens) | {"listed_revoked": self.listed})
        return self.copies[-1]

    def some(self):
        return [machine for machine in self.machines if self.rng.random() < 0.6]

    def running(self):
        return [machine for machine in self.machines if machine.node is not None]

    def add(self):
        self.serial += 1
        self.tokens.append(f"t{self.serial}")
        push(self.some(), self.new_files())

    def drop(self, secret):
        self.tokens.remove(secret)
        self.listed += (fingerprint(secret),)
        return self.new_files()

    def remove(self):
        if self.tokens and self.running():
            secret, results = self.rng.choice(self.tokens), []
            machine = self.rng.choice(self.running())
            machine.up.revocations.revoke([fingerprint(secret)], results.append, everywhere=False)
            self.world.until(lambda: results or machine.node is None)
            if results and results[0].confirms(everywhere=False):
                self.confirmed.append(secret)
            push(self.some() if self.rng.random() < 0.3 else (), self.drop(secret))

    def rotate(self):
        """A rotation uses only the files, and needs every node."""
        if self.tokens and self.running() == self.machines:
            self.add()
            secret = self.tokens[0]
            push(self.machines, self.drop(secret))
            self.world.run(10 * MS)
            self.confirmed.append(secret)

    def push_old_copy(self):
        self.revision += 1
        push(self.some(), self.rng.choice(self.copies) | {"token_revision": self.revision})

    def partition(self):
        cut = self.rng.sample(self.machines, self.rng.randrange(len(self.machines) // 2 + 1))
        for machine in self.machines:
            machine.cut = machine in cut

    def restart(self):
        machine = self.rng.choice(self.machines)
        if machine.node is None:
            machine.start()
        elif self.healthy():
            self.rng.choice((machine.kill, lambda: machine.call(machine.up.begin_stop)))()

    def replace_node(self):
        """The new node has an empty disk, and any copy of the files."""
        if self.healthy():
            machine = self.rng.choice(self.machines)
            machine.kill()
            machine.disk, machine.lease_bound, machine.saved = {}, None, None
            command = OperatorCommand(command_id=f"replace {self.world.now_ns}")
            machine.settings = replace(self.blank(machine), permit="", operator_command=command)
            push([machine], self.rng.choice(self.copies))
            machine.start()

    def blank(self, machine):
        return next(
            each for each in VirtualCluster(len(self.machines)).machines if each.spec == machine.spec
        ).settings

    def healthy(self):
        """Keep a majority, because a cluster that grants nothing would pass for the wrong reason."""
        return all(
            machine.node is not None
            and not machine.cut
            and not machine.up.shutdown.stopping
            and voter(machine)
            for machine in self.machines
        )

    def try_tokens(self):
        """Ask for a lock with each token on each node, on the open sessions and on new ones."""
        for machine in self.running():
            for secret in ("kept", *self.tokens[:2], *self.confirmed[-3:]):
                client = machine.connect()
                client.handshake = ClientHandshake(secret)
                self.sessions.append((secret, client))
        self.world.run(5 * MS)
        self.sessions = [(secret, client) for secret, client in self.sessions[-80:] if not client.closed]
        for secret, client in self.sessions:
            if client.ready:
                self.requests += 1
                client.send(frames.encode_q(1, 1, OWNER + self.requests, key := b"k%d" % self.requests))
                if secret in self.confirmed:
                    self.watched.append((secret, client, key))

    def check(self):
        for secret, client, key in self.watched:
            grants = client.replies_with(frames.GRANTED_WAITED) + client.replies_with(frames.GRANTED)
            assert not any(key in grant for grant in grants), f"{secret} got a lock after its removal"
        for secret, client in self.sessions:
            node = client.machine.node
            if node is not None and client.ready and client.session in node.clients.sessions.ready:
                assert client.session.withdrawn or not node.is_revoked(secret)


@pytest.mark.parametrize("seed", range(6))
def test_no_secret_gets_a_lock_after_its_confirmed_removal(seed):
    incident = Incident(seed)
    steps = (incident.add, incident.rotate, incident.replace_node, incident.partition)
    steps += 2 * (incident.remove, incident.push_old_copy, incident.restart)
    for step in (incident.remove, *incident.rng.choices(steps, k=30)):
        step()
        incident.try_tokens()
        incident.world.run(incident.rng.choice((10 * MS, 300 * MS, 2 * SECOND)))
        incident.check()

    for machine in incident.machines:
        machine.cut = False
        if machine.node is None:
            machine.start()
    push(incident.machines, files(10**6, "kept", *incident.confirmed) | {"listed_revoked": ()})
    incident.world.run(10 * SECOND)
    incident.cluster.settle()
    assert reply_to(incident.cluster, log_in(incident.cluster.leader, "kept"), b"last") == "G"
    for machine in incident.running():
        assert set(outcomes(machine, *incident.confirmed)) == {"auth_failed"}
