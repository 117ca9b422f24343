"""Only a process with cluster version 3 in force holds a compact entry, so no node of 2.0 ever meets one."""

import msgspec
import pytest

from tests.server.node.fake_shell import formed
from tests.server.node.steps import hold, stop_and_save, voter, write_version
from ticketing.common.units import SECOND
from ticketing.server.locks.codec import COMPACT_FORMAT, LIST_FORMAT
from ticketing.server.node.peers.framing import PeerKind
from ticketing.server.node.router.raft_inbox import DOMAIN_TAG_BYTES
from ticketing.server.node.snapshots.saved_state import Header
from ticketing.server.raft import messages
from ticketing.server.raft.types import EntryKind


def formats_of(entries):
    return {entry.data[0] for entry in entries if entry.kind == EntryKind.COMMANDS}


def watch(cluster):
    """Return a set that collects each entry's format with the version in force at its receiver."""
    seen = set()
    for machine in cluster.machines:

        def note(_place, kind, payload, machine=machine):
            if kind == PeerKind.RAFT:
                entries = getattr(messages.decode(payload[DOMAIN_TAG_BYTES:]), "entries", ())
                seen.update((each, machine.up.local.cluster_version) for each in formats_of(entries))
            return False

        machine.drops = note
    return seen


def checksums(cluster):
    return {machine.up.state.checksum() for machine in cluster.machines}


@pytest.mark.parametrize(("version", "expected"), [(1, LIST_FORMAT), (2, LIST_FORMAT), (3, COMPACT_FORMAT)])
def test_each_leader_writes_the_format_of_the_version_in_force(version, expected):
    cluster = formed(cluster_version=version)
    seen = watch(cluster)
    hold(cluster, range(2))
    assert seen == {(expected, version)}
    seen.clear()
    cluster.leader.kill()
    cluster.world.until(cluster.serving, 30 * SECOND)
    hold(cluster, range(2, 4))
    assert seen == {(expected, version)}


@pytest.mark.parametrize("count", [1, 3])
@pytest.mark.parametrize(("version", "allowed"), [(1, {1}), (2, {1}), (3, {1, 2})])
def test_a_saved_state_that_2_0_accepts_has_no_compact_entry(count, version, allowed):
    cluster = formed(count, cluster_version=version, resume_ns=900 * SECOND)
    hold(cluster, range(3))
    for machine in cluster.machines:
        assert stop_and_save(machine) == version
        assert formats_of(msgspec.msgpack.decode(machine.saved[0], type=Header).log.entries) <= allowed


@pytest.mark.parametrize("first", ["leader", "follower"])
def test_an_upgrade_changes_the_format_within_a_term_and_raises_each_receiver_first(first):
    cluster = formed(cluster_version=2)
    seen, term = watch(cluster), cluster.leader.up.raft.term
    hold(cluster, range(2))
    write_version(cluster.leader if first == "leader" else cluster.followers[0], 3)
    cluster.settle()
    hold(cluster, range(2, 4))
    cluster.world.run(SECOND)
    assert {(LIST_FORMAT, 2), (COMPACT_FORMAT, 3)} <= seen
    assert (COMPACT_FORMAT, 2) not in seen
    assert (cluster.leader.up.raft.term, len(checksums(cluster))) == (term, 1)


@pytest.mark.parametrize("resumes", [True, False], ids=["from the log", "from a snapshot"])
def test_a_node_that_missed_the_upgrade_is_raised_before_it_catches_up(resumes):
    cluster = formed(cluster_version=2, resume_ns=900 * SECOND)
    seen, absent = watch(cluster), cluster.followers[0]
    if resumes:
        stop_and_save(absent)
    else:
        absent.kill()
    hold(cluster, range(2))
    write_version(cluster.leader, 3)
    hold(cluster, range(2, 4))
    absent.start()
    cluster.world.until(lambda: voter(absent) and len(absent.up.state.table.held) == 4)
    cluster.world.run(SECOND)
    assert (COMPACT_FORMAT, 2) not in seen
    assert len(checksums(cluster)) == 1
    assert stop_and_save(absent) == 3
