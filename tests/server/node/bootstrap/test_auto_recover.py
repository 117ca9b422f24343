"""`auto_recover` forms a domain only on proof that the old one has ended. See design/recovery.md."""

import msgspec
import pytest

from tests.server.node.bootstrap.steps import acquire, end_all, form, kill, rejoin, stop
from tests.server.node.fake_shell import OWNER, VirtualCluster
from ticketing.common.units import MS, SECOND
from ticketing.protocol import frames
from ticketing.protocol.reports.diagnosis import ClusterState, diagnose
from ticketing.server.node.bootstrap.journal import LINEAGE_MAX
from ticketing.server.node.clock.gate import SOURCE_PENDING
from ticketing.server.node.state.initial import clock_token
from ticketing.server.node.state_files import Epoch, LeaseBound, bounds_agree


def recovering(size=3):
    cluster = VirtualCluster(size)
    for machine in cluster.machines:
        machine.settings = msgspec.structs.replace(machine.settings, auto_recover=True)
    cluster.start()
    cluster.settle()
    cluster.world.run(SECOND)
    return cluster


def domains(cluster):
    return {machine.up.status().domain for machine in cluster.machines}


def obstacles(cluster):
    return " ".join(cluster.machines[0].up.status().membership.waiting_for)


@pytest.mark.costly
@pytest.mark.parametrize("size", [3, 5])
@pytest.mark.parametrize("end", [stop, kill])
def test_all_nodes_recover_again_and_again_after_the_longest_lease(size, end):
    cluster, token = recovering(size), 0
    for number in range(3):
        rejoin(cluster, cluster.machines[number])
        cluster.settle()
        before, (_, token) = token, acquire(cluster, 10)
        assert token > before
        end_all(cluster, end)
        cluster.start()
        started_ns = cluster.world.now_ns
        cluster.settle()
        assert 9.9 * SECOND < cluster.world.now_ns - started_ns < 11 * SECOND


@pytest.mark.costly(quick=1)
@pytest.mark.parametrize("survivor", [0, 1])
def test_a_paused_old_process_blocks_recovery_until_it_takes_part(survivor):
    cluster = recovering()
    old, paused = domains(cluster), cluster.machines[survivor]
    paused.pause()
    for machine in cluster.machines:
        if machine is not paused:
            machine.kill()
            machine.start()
    cluster.world.run(40 * SECOND)
    assert domains(cluster) == {None, *old}
    paused.resume()
    cluster.world.until(lambda: cluster.serving() and not domains(cluster) & {None, *old}, 40 * SECOND)


@pytest.mark.costly(quick=1)
@pytest.mark.parametrize("node", [0, 2])
@pytest.mark.parametrize(
    ("fault", "reason"),
    [
        ("lost", "missing, copied or outdated"),
        ("outdated", "one complete membership"),
        ("off", "auto_recover"),
    ],
)
def test_doubtful_state_needs_the_operator(node, fault, reason):
    cluster = recovering()
    machine = cluster.machines[node]
    outdated = dict(machine.disk), machine.lease_bound
    rejoin(cluster, machine)
    end_all(cluster, kill)
    if fault == "off":
        machine.settings = msgspec.structs.replace(machine.settings, auto_recover=False)
    else:
        machine.disk, machine.lease_bound = outdated if fault == "outdated" else (machine.disk, None)
    cluster.start()
    cluster.world.run(10 * SECOND)
    assert domains(cluster) == {None}
    assert reason in obstacles(cluster) or (fault, node) == ("off", 0)
    assert (form(cluster) > 249) == (fault != "off")


@pytest.mark.costly(quick=1)
@pytest.mark.parametrize("node", [0, 2])
def test_state_from_another_host_needs_the_operator_once(node):
    cluster = recovering()
    machine = cluster.machines[node]
    end_all(cluster, stop)
    written = machine.lease_bound
    machine.settings = msgspec.structs.replace(machine.settings, state_doubt="another host wrote it")
    cluster.start()
    cluster.world.run(10 * SECOND)
    assert domains(cluster) == {None}
    assert f"{machine.spec.name}: another host wrote it" in obstacles(cluster)
    stop(machine)
    assert machine.lease_bound == written, "a clean stop must not pass the bound off as this host's"
    assert form(cluster) < 1
    cluster.settle()

    old = domains(cluster)
    for other in cluster.machines:
        if other is not machine:
            other.kill()
            other.start()
    cluster.world.until(lambda: cluster.serving() and not domains(cluster) & {None, *old}, 40 * SECOND)


@pytest.mark.costly
def test_a_majority_that_was_only_cut_off_keeps_its_locks():
    cluster = recovering()
    old, (_, token) = domains(cluster), acquire(cluster, 200)
    for machine in cluster.machines:
        machine.drops = lambda _name, kind, _payload: kind == 1  # Raft alone, so bootstrap could proceed.
    cluster.world.run(35 * SECOND)
    assert "majority still has the locks" in obstacles(cluster)
    for machine in cluster.machines:
        machine.drops = lambda *_: False
    cluster.settle()
    assert domains(cluster) == old
    assert cluster.leader.up.state.table.held.find(b"seat", token)


def test_form_after_a_recovery_changes_nothing_unless_it_needs_higher_tokens():
    cluster = recovering()
    assert "live leader" in cluster.machines[0].up.form(first=False, first_token=0)
    end_all(cluster, kill)
    cluster.start()
    cluster.settle()
    recovered, (_, token), proposer = domains(cluster), acquire(cluster, 2), cluster.machines[0].up
    assert all(machine.up.status().membership.recovered for machine in cluster.machines)
    cluster.world.run(200 * MS)
    assert proposer.form(first=False, first_token=token + 1) is None
    cluster.world.run(SECOND)
    assert domains(cluster) == recovered
    assert proposer.form(first=False, first_token=1 << 60) is None
    cluster.world.run(SECOND)
    cluster.settle()
    assert acquire(cluster, 2)[1] == 1 << 60


def test_the_status_predicts_the_wait_for_a_lease_that_has_ended():
    cluster = recovering()
    acquire(cluster, 3)
    cluster.world.run(4 * SECOND)
    membership = cluster.leader.up.status().membership
    assert (membership.form_wait_s, membership.crash_wait_s) == (0, 3)


def progress(cluster):
    """Return everything that a step of a rejoin changes, in memory and on the disks."""
    return [
        (
            machine.lease_bound and (machine.lease_bound[0].epoch, machine.lease_bound[0].lineage),
            machine.disk["record.json"],
            machine.up.raft and (machine.up.raft.configuration, machine.up.raft.applied_index),
        )
        for machine in cluster.machines
    ]


def rejoining():
    """Return a cluster whose leader has granted a lease and restarted, that node, and the lease's expiry."""
    cluster = recovering()
    first, expires_ns = cluster.leader, cluster.world.now_ns + 45 * SECOND
    acquire(cluster, 45)
    first.kill()
    cluster.settle()
    first.start()
    return cluster, first, expires_ns


@pytest.mark.costly
@pytest.mark.parametrize(
    "crashes", ["all", *(pytest.param(each, marks=pytest.mark.slow) for each in ("leader", "follower"))]
)
def test_a_crash_at_any_step_of_a_rejoin_needs_no_operator(crashes):
    def crash_after(steps):
        cluster, first, expires_ns = rejoining()
        leader = cluster.leader
        follower = next(machine for machine in cluster.followers if machine is not first)
        for _ in range(steps):
            before = progress(cluster)
            cluster.world.until(lambda before=before: progress(cluster) != before)
        stored = {machine.lease_bound[0].epoch.node_ids for machine in cluster.machines}
        for machine in {"all": cluster.machines, "leader": [leader], "follower": [follower]}[crashes]:
            machine.kill()
            machine.start()
        cluster.world.run(2 * SECOND)
        cluster.world.until(
            lambda: (
                first.up.raft
                and first.up.raft.leader
                and all(machine.up.state for machine in cluster.machines)
            ),
            35 * SECOND,
        )
        cluster.world.run(100 * MS)
        if not first.up.state.table.held:
            wait_ns = first.up.state.quarantine_left_ns(cluster.world.now_ns)
            assert expires_ns - cluster.world.now_ns <= wait_ns < 46 * SECOND
        return all(len(node_ids) == 3 and 4 in node_ids for node_ids in stored)

    assert next(steps for steps in range(60) if crash_after(steps)) > 10


@pytest.mark.parametrize("doubt", ["", "another host wrote it"])
@pytest.mark.parametrize("end", [stop, kill])
def test_a_learner_inherits_its_predecessors_bound_unless_that_is_doubtful(doubt, end):
    cluster, first, expires_ns = rejoining()
    inherited = first.lease_bound[0]
    first.up.journal.doubt = doubt
    first.drops = lambda _name, kind, _payload: kind == 1  # Without Raft messages, it gets no snapshot.
    cluster.world.until(lambda: first.lease_bound[0].node_id == 4)
    end(first)
    bound = first.lease_bound[0]
    assert bound.lineage[:-1] == (() if doubt else inherited.lineage)
    if not doubt:
        assert bound.epoch == inherited.epoch
        assert bound.remaining_ns >= expires_ns - cluster.world.now_ns


def test_a_crash_loop_does_not_push_the_last_member_out_of_the_lineage():
    cluster = recovering()
    old, (looping, down, survivor) = domains(cluster), cluster.machines
    down.kill()
    for _ in range(LINEAGE_MAX + 3):
        looping.kill()
        looping.start()
        cluster.world.run(300 * MS)
    assert len(looping.lease_bound[0].lineage) == LINEAGE_MAX + 1
    survivor.kill()
    down.start(), survivor.start()
    cluster.settle()
    assert domains(cluster) != old


def test_bounds_agree_only_if_they_account_for_every_member():
    def bound(node_id, members, *lineage, domain="d"):
        epoch = Epoch(domain, members, max(members, default=0), members if lineage else ())
        return LeaseBound(epoch, node_id, 0, lineage=lineage)

    before, during = (1, 2, 3), (1, 2, 3, 4)
    others = [bound(1, during, 1), bound(2, before, 2)]
    assert bounds_agree([*others, bound(3, before, 3, 4)])
    assert not bounds_agree([*others, bound(3, before, 3)]), "the learner runs elsewhere"
    assert not bounds_agree([*others, bound(4, during, 4)]), "the old voter runs elsewhere"
    assert not bounds_agree([*others, bound(3, before, 3, 4, domain="e")])
    assert not bounds_agree([bound(node_id, (), node_id) for node_id in (4, 5, 6)]), "none knows the members"
    behind = msgspec.structs.replace(bound(3, before, 3, 4, domain="c"), successor=Epoch("d", before, 3))
    assert bounds_agree([*others, behind]), "it crashed while it recorded the domain of the others"
    assert not bounds_agree([*others, msgspec.structs.replace(behind, lineage=(3,))])
    assert not bounds_agree([*others, msgspec.structs.replace(behind, successor=Epoch("d", (*during, 5), 5))])
    older = bound(2, before)
    assert bounds_agree([bound(1, before, 1), older, bound(3, before, 3)])
    assert not bounds_agree([bound(1, during, 1), older, bound(3, before, 3, 4)])


@pytest.mark.parametrize(("highest", "agree"), [(2, True), (3, False)])
def test_bounds_without_a_lineage_agree_only_within_one_epoch(highest, agree):
    first = LeaseBound(Epoch("d", (1, 2), 2, (16, 32)), 1, 0)
    second = LeaseBound(Epoch("d", (1, 2), highest, (16, 32)), 2, 0)
    assert bounds_agree([first, second]) == agree


def report_chrony(machine, synchronised):
    machine.up.clock_source(synchronised=synchronised, detail="chrony's verdict")


@pytest.mark.parametrize("approved", ["abc", "bc"])
def test_recovery_takes_no_token_from_a_clock_that_chrony_has_not_approved(approved):
    cluster = recovering(3)
    _, token = acquire(cluster, 1)
    end_all(cluster, kill)
    for machine in cluster.machines:
        machine.wall_offset_ns = 365 * 86_400 * SECOND
        machine.start()
        report_chrony(machine, False)
    cluster.world.run(3 * SECOND)
    assert domains(cluster) == {None}
    found = diagnose(machine.up.status() for machine in cluster.machines)
    assert (found.state, "chrony's verdict" in found.cause) == (ClusterState.CLOCKS_APART, True)
    for machine in reversed(cluster.machines):
        machine.wall_offset_ns = 0
        report_chrony(machine, machine.spec.name in approved)
        cluster.world.run(SECOND)
    cluster.settle()
    assert token < acquire(cluster, 1)[1] <= clock_token(cluster.leader.wall_ns() // MS)


@pytest.mark.parametrize("size", [1, 3])
def test_waiters_keep_their_order_through_a_recovery(size):
    def wait(number, key, began_ns, wait_s=60):
        client = cluster.connect(cluster.leader)
        times_us = began_ns // 1000, cluster.world.now_ns // 1000
        client.send(frames.encode_w(wait_s, 5, OWNER + number, (key,), 0, *times_us))
        cluster.world.run(100 * MS)
        return client

    cluster = recovering(size)
    crashed_ns = cluster.world.now_ns
    end_all(cluster, kill)
    cluster.world.run(10 * SECOND)
    cluster.start()
    cluster.settle()
    cluster.world.run(300 * MS)
    second = wait(2, b"seat", crashed_ns - 100 * MS)
    assert "G" in wait(3, b"new", cluster.world.now_ns - 100 * MS).opcodes()
    assert "G" in wait(4, b"short", crashed_ns, wait_s=2).opcodes()
    cluster.world.run(2600 * MS)
    first = wait(1, b"seat", crashed_ns - 200 * MS)
    cluster.world.run(SECOND)
    assert ("G" in first.opcodes(), "G" in second.opcodes()) == (True, False)


def test_a_standalone_node_recovers_although_chrony_fails():
    cluster = recovering(1)
    _, token = acquire(cluster, 1)
    end_all(cluster, kill)
    (machine,) = cluster.machines
    machine.start()
    report_chrony(machine, False)
    assert machine.up.status().clock.gate == "open"
    cluster.settle()
    assert acquire(cluster, 1)[1] > token


@pytest.mark.parametrize("synchronised", [False, True])
def test_a_starting_node_reports_a_closed_gate_only_if_chrony_fails(synchronised):
    cluster = recovering(3)
    end_all(cluster, kill)
    machine = cluster.machines[0]
    machine.start().clock_source(synchronised=False, detail=SOURCE_PENDING)
    cluster.world.run(SECOND)
    report_chrony(machine, synchronised)
    cluster.world.run(SECOND)
    warnings = [fields for _, _, fields in machine.lines if fields.get("gate") == "closed"]
    events = [each for each in machine.up.events.read(0, 100).events if each.get("gate") == "closed"]
    expected = [] if synchronised else ["chrony's verdict"]
    assert [each["source"] for each in warnings] == [each["source"] for each in events] == expected
    assert all("clock.chronyc" in each["message"] for each in warnings)
