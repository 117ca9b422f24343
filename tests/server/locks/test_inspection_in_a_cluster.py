"""Inspections and watches against whole nodes, on a fake network."""

from tests.server.node.fake_shell import OWNER, formed
from ticketing.common.units import MS, SECOND
from ticketing.protocol import frames
from ticketing.protocol.inspection import parse_state


def acquire(cluster, note):
    request = frames.encode_w(0, 30, OWNER + 1, [b"k"], 0, 0, 0, frames.Options(note=note))
    return cluster.request(cluster.connect(cluster.leader), request, b"G")[1]


def inspect(cluster, client, version=frames.AT_ONCE, token=0):
    reply = cluster.request(client, frames.encode_inspect(OWNER + 2, b"k", version, token), b"SVB")
    return parse_state(reply[4]) if reply[0] == frames.STATE else chr(reply[0])


def test_only_the_leader_answers():
    cluster = formed()
    token = acquire(cluster, "here")
    assert inspect(cluster, cluster.connect(cluster.followers[0])) == "V"
    assert inspect(cluster, cluster.connect(cluster.leader), token=token).holders[0].note == "here"


def test_standalone_node_answers_a_watch_when_the_key_changes():
    cluster = formed(1)
    watcher = cluster.connect(cluster.leader)
    watcher.send(frames.encode_inspect(OWNER + 2, b"k", inspect(cluster, watcher).version))
    cluster.world.run(SECOND)
    assert watcher.opcodes().count("S") == 1
    token = acquire(cluster, "here")
    cluster.world.run(5 * MS)
    assert parse_state(watcher.replies_with(frames.STATE)[1][4]).holders[0].token == token


def test_isolated_leader_does_not_answer_and_a_watch_continues_at_its_successor():
    cluster = formed()
    token, old = acquire(cluster, "here"), cluster.leader
    stale = cluster.connect(old)
    before = inspect(cluster, stale)
    old.cut = True
    assert inspect(cluster, stale) == "V"
    cluster.world.until(lambda: cluster.serving() and cluster.leader is not old)
    watcher = cluster.connect(cluster.leader)
    after = inspect(cluster, watcher, before.version)
    assert (after.version, after.holders[0].note) == (before.version, "here")
    watcher.send(frames.encode_release(token, b"k"))
    assert inspect(cluster, watcher, before.version).holders == ()
