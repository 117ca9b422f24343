"""A failed disk costs at most new grants. It never ends a node, a lock or the bounds that recovery relies on."""

import pytest

from tests.server.node.bootstrap.steps import acquire, end_all, every_size, form, grant_many, kill, stop
from tests.server.node.fake_shell import OWNER, VirtualCluster, formed
from ticketing.common.units import MS, SECOND
from ticketing.protocol import frames
from ticketing.server.node.bootstrap.disk_faults import REPORT_EVERY_NS, REPORT_VALID_NS
from ticketing.server.node.bootstrap.journal import REWRITE_NS
from ticketing.server.node.peers.framing import PeerKind


def fail(*machines, fails=True):
    for machine in machines:
        machine.disk_fails = fails


def try_acquire(cluster, lease_s, key):
    return chr(
        cluster.request(cluster.connect(cluster.leader), frames.encode_q(0, lease_s, OWNER, key), b"GB")[0]
    )


@pytest.mark.costly
@every_size
def test_with_every_disk_failed_only_longer_leases_are_refused_until_one_works(size):
    cluster = formed(size)
    _, token = acquire(cluster, 100)
    cluster.world.run(SECOND)
    fail(*cluster.machines)
    cluster.world.run(2 * REWRITE_NS)
    term = cluster.leader.up.raft.term
    cluster.world.run(REWRITE_NS)
    assert cluster.leader.up.raft.term == term
    assert all("leases.json" in machine.up.status().disk_fault for machine in cluster.machines)
    assert [try_acquire(cluster, lease_s, b"%d" % lease_s) for lease_s in (101, 100)] == ["B", "G"]
    cluster.request(cluster.connect(cluster.leader), frames.encode_extend(token, 100, b"seat"), b"X")

    repaired = [cluster.leader, *cluster.followers][-1]
    fail(repaired, fails=False)
    cluster.world.run(6 * SECOND)
    assert (cluster.leader, repaired.up.status().disk_fault) == (repaired, None)
    assert try_acquire(cluster, 101, b"101") == "G"


@pytest.mark.costly(quick=1)
@pytest.mark.parametrize(
    ("failed", "stoppable"), [((), [0, 1, 2]), ((0,), [1, 2]), ((2,), [0, 1]), ((0, 1), []), ((0, 1, 2), [])]
)
def test_a_node_can_stop_only_if_its_disk_and_another_voters_work(failed, stoppable):
    cluster = formed()
    fail(*(cluster.machines[number] for number in failed))
    cluster.world.run(2 * REWRITE_NS)
    answers = [cluster.leader.up.operations.can_stop(machine.spec.name) for machine in cluster.machines]
    assert [number for number, answer in enumerate(answers) if answer["can_stop"]] == stoppable
    assert all("leases.json" in answer["reason"] for answer in answers if not answer["can_stop"])


def test_the_request_that_finds_the_failed_disk_is_sent_to_the_next_leader():
    cluster = formed()
    cluster.world.run(2 * SECOND)
    failed = cluster.leader
    fail(failed)
    reply = cluster.request(cluster.connect(failed), frames.encode_q(0, 5, OWNER, b"seat"), b"GBV")
    cluster.settle()
    assert (chr(reply[0]), try_acquire(cluster, 5, b"seat")) == ("V", "G")
    assert cluster.leader is not failed


def test_a_longer_extension_is_not_confirmed_and_does_not_end_the_lock():
    cluster = formed(1)
    client, token = acquire(cluster, 10)
    fail(cluster.leader)
    client.send(frames.encode_extend(token, 100, b"seat"))
    cluster.world.until(lambda: client.closed)
    assert not {"X", "N"} & set(client.opcodes())
    assert cluster.leader.up.state.table.held.find(b"seat", token).lease == 10


def test_releases_and_extensions_pass_acquires_that_wait_for_a_slow_disk():
    cluster = formed()
    client, token = acquire(cluster, 10)
    cluster.leader.stores_after_ns = SECOND
    client.send(frames.encode_q(5, 20, OWNER + 1, b"next") + frames.encode_q(5, 5, OWNER + 2, b"next"))
    cluster.world.run(10 * MS)
    client.send(frames.encode_extend(token, 10, b"seat") + frames.encode_release(token, b"seat"))
    cluster.world.run(100 * MS)
    assert client.opcodes().endswith("GXR")
    cluster.world.run(SECOND)
    assert client.replies_with(frames.GRANTED_WAITED)[-1][2] == OWNER + 1


def test_grants_stop_at_the_stored_token_mark():
    cluster = formed(1)
    acquire(cluster, 100)
    fail(cluster.leader)
    grant_many(cluster, 1 << 19)
    assert try_acquire(cluster, 5, b"next") == "B"
    fail(cluster.leader, fails=False)
    cluster.world.run(SECOND)
    assert try_acquire(cluster, 5, b"next") == "G"


@pytest.mark.costly(quick=1)
@pytest.mark.parametrize("end", [stop, kill])
def test_a_bound_that_could_not_be_rewritten_still_covers_later_grants(end):
    cluster = formed()
    acquire(cluster, 20)
    fail(*cluster.machines)
    cluster.world.run(25 * SECOND)
    acquire(cluster, 20, b"later")
    end_all(cluster, end)
    fail(*cluster.machines, fails=False)
    assert 19 < form(cluster) < 21


def test_leadership_moves_to_a_voter_whose_tokens_are_unknown():
    cluster = VirtualCluster()
    failed = cluster.machines[0]
    failed.drops = lambda _name, kind, _payload: kind == PeerKind.TOKENS
    cluster.start()
    cluster.settle()
    fail(failed)
    cluster.world.run(REWRITE_NS + 3 * SECOND)
    assert cluster.leader is not failed


@pytest.mark.costly(quick=1)
@pytest.mark.parametrize("accepted", [False, True])
def test_a_node_whose_disk_failed_while_it_joined_asks_again(accepted):
    cluster = formed()
    joining = cluster.followers[0]
    joining.kill()
    joining.start()
    if accepted:
        cluster.world.until(lambda: joining.up.local.joining_domain)
    fail(joining)
    cluster.world.run(15 * SECOND)
    fail(joining, fails=False)
    cluster.world.run(5 * SECOND)
    assert (joining.stopped, joining.up.status().role) == (None, "follower")


def test_a_node_that_is_still_recording_its_join_takes_part_in_no_bootstrap():
    cluster = formed()
    first, second, joining = cluster.machines
    joining.kill()
    joining.start()
    cluster.world.until(lambda: joining.up.local.joining_domain)
    fail(joining)
    for machine in (first, second):
        machine.kill()
        machine.start()
    first.call(lambda: first.up.form(first=True, first_token=0))
    cluster.world.run(35 * SECOND)
    assert "check its disk" in " ".join(first.up.status().membership.waiting_for)
    fail(joining, fails=False)
    cluster.settle()


def test_a_learner_is_promoted_only_when_a_leader_has_stored_the_membership():
    cluster = formed()
    restarted, other = cluster.followers
    fail(cluster.leader, other)
    restarted.kill()
    restarted.start()
    cluster.world.run(8 * SECOND)
    assert restarted.up.status().role == "learner"
    fail(other, fails=False)
    cluster.world.run(8 * SECOND)
    assert restarted.up.status().role != "learner"


@pytest.mark.parametrize(("fault", "expected"), [("", []), ("full", [b"full", b"full"])])
def test_only_a_failed_disk_is_reported_and_only_once_in_each_interval(fault, expected):
    cluster, reports = formed(), []
    cluster.leader.drops = lambda _name, kind, payload: kind == PeerKind.DISK and reports.append(payload)
    cluster.followers[0].disk_fault = lambda: fault
    cluster.world.run(REPORT_EVERY_NS * 3 // 2)
    assert reports == expected


@pytest.mark.parametrize(("payload", "fault"), [(b"full", "full"), (b"", "see `ticketing status`")])
def test_reported_fault_counts_until_it_expires_even_without_a_description(payload, fault):
    faults = formed(1).leader.up._disk_faults
    faults.receive(16, payload, 0)
    faults.receive(32, b"another node's fault", 1)
    assert (faults.failed(16, REPORT_VALID_NS - 1), faults.failed(16, REPORT_VALID_NS)) == (fault, "")
