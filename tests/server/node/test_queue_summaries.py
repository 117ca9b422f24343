"""Which keys a new leader pauses, and when they resume, on whole nodes."""

import pytest

from tests.server.node.fake_shell import OWNER, formed
from ticketing.common.units import MS, SECOND
from ticketing.protocol import frames
from ticketing.protocol.fields import SHARED
from ticketing.server.locks.manager.leader_changes import keys_with_waiters
from ticketing.server.node.leader.summaries import QueueSummary
from ticketing.server.node.peers.framing import PeerKind


class Queues:
    """Call 1 reads `busy`, call 2 holds `quiet`, and calls 3 and 4 wait to write `busy`."""

    def __init__(self, drops=None):
        self.cluster = cluster = formed()
        cluster.cover_all_leases()
        self.world, self.old = cluster.world, cluster.leader
        self.world.run(SECOND)  # The first leader has had to guess.
        if drops is not None:
            for machine in cluster.followers:
                machine.drops = drops
        self.client, self.began_us = cluster.connect(self.old), {}
        self.ask(1, b"busy", SHARED)
        self.ask(2, b"quiet")
        self.tokens = [reply[1] for reply in self.client.replies_with(frames.GRANTED_WAITED)]
        self.ask(3, b"busy")
        self.ask(4, b"busy")

    def ask(self, call, keys, limit=0):
        now_us = self.world.now_ns // 1000
        first_us = self.began_us.setdefault(call, now_us)
        self.client.send(frames.encode_w(60, 60, OWNER + call, keys.split(), limit, first_us, now_us))
        self.world.run(5 * MS)

    def change_leader(self, how):
        old = self.cluster.leader
        {"kill": old.kill, "silence": old.pause, "transfer": lambda: old.call(lambda: old.up.transfer(None))}[
            how
        ]()
        self.world.until(lambda: self._successors(old))
        self.new = self._successors(old)[0]
        self.client = self.cluster.connect(self.new)

    def _successors(self, old):
        return [machine for machine in self.cluster.serving() if machine is not old]

    def release_both(self):
        for token, key in zip(self.tokens, (b"busy", b"quiet"), strict=True):
            self.cluster.request(self.client, frames.encode_release(token, key), b"R")

    def granted(self):
        return [reply[2] - OWNER for reply in self.client.replies_with(frames.GRANTED_WAITED)]

    def paused(self):
        return set(self.new.up.leadership.leader.lock_manager.pauses.keys)


@pytest.mark.parametrize("how", ["kill", "transfer", "silence"])
def test_new_reader_does_not_pass_a_writer_that_has_yet_to_return(how):
    queues = Queues()
    queues.change_leader(how)
    queues.ask(5, b"busy", SHARED)
    queues.ask(3, b"busy")
    queues.release_both()
    queues.world.run(300 * MS)
    assert queues.granted() == [3]


@pytest.mark.parametrize(
    ("how", "paused"), [("kill", {b"busy"}), ("transfer", {b"busy"}), ("silence", {b"busy", b"quiet"})]
)
def test_key_without_waiters_pauses_only_if_the_leader_fell_silent(how, paused):
    queues = Queues()
    queues.change_leader(how)
    queues.release_both()
    assert queues.paused() == paused


@pytest.mark.parametrize("late", [False, True])
def test_key_resumes_after_a_transfer_once_all_its_waiters_are_back(late):
    queues, withheld = Queues(), []
    if late:
        sender = queues.old.up.leadership.summaries
        sender._peers = type("Peers", (), {"reachable": sender._peers.reachable})()
        sender._peers.send = lambda *message: withheld.append(message)
    queues.change_leader("transfer")
    queues.release_both()
    queues.ask(5, b"busy")
    queues.ask(4, b"busy")
    for message in withheld:
        queues.old.up.peers.send(*message)
    queues.world.run(5 * MS)
    assert queues.granted() == []
    queues.ask(3, b"busy")
    assert queues.granted() == [3]


@pytest.mark.parametrize(("complete", "paused"), [(True, set()), (False, {b"busy"})])
def test_late_summary_resumes_a_key_that_it_omits_only_if_it_is_complete(complete, paused):
    queues = Queues()
    queues.change_leader("transfer")
    node = queues.new.up
    summary = QueueSummary(node.state.domain.domain_id, node.raft.term - 1, True, complete, {})
    node.leadership.summary_received(summary, queues.world.now_ns)
    queues.world.run(5 * MS)
    assert queues.paused() == paused


def test_key_stays_paused_through_a_second_leader_change():
    queues = Queues()
    queues.change_leader("transfer")
    queues.ask(4, b"busy")
    queues.change_leader("transfer")
    queues.ask(4, b"busy")
    assert queues.paused() == {b"busy"}


def test_key_leaves_the_summary_when_its_queue_is_gone():
    queues = Queues()
    queues.client.close()
    queues.world.run(2 * SECOND)
    queues.change_leader("kill")
    assert queues.paused() == set()


def test_held_keys_pause_after_a_leader_that_sends_no_summary():
    queues = Queues(drops=lambda _name, kind, _payload: kind == PeerKind.QUEUES)
    for machine in queues.cluster.followers:
        machine.up.leadership._inherited.__init__()
    queues.change_leader("kill")
    queues.release_both()
    assert queues.paused() == {b"quiet"}


@pytest.mark.parametrize("how", ["kill", "transfer"])
def test_held_keys_pause_after_the_summary_has_overflowed(monkeypatch, how):
    monkeypatch.setattr(keys_with_waiters, "KEYS_MAX", 1)
    queues = Queues()
    queues.ask(5, b"quiet")
    queues.change_leader(how)
    queues.release_both()
    assert queues.paused() == {b"busy", b"quiet"}


def test_hot_key_costs_one_message_for_each_follower():
    sent = []
    queues = Queues(drops=lambda _name, kind, payload: kind == PeerKind.QUEUES and sent.append(payload))
    for call in range(5, 25):
        queues.ask(call, b"busy")
        queues.ask(100 + call, b"read", SHARED)
    assert 2 <= sum(b"busy" in payload for payload in sent) <= 4  # A refresh may fall into this time.
    assert not any(b"read" in payload for payload in sent)
