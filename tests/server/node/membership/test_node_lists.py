"""Whole nodes keep retired installations out, and change between three and five voters."""

import functools

import msgspec
import pytest

from tests.server.node.fake_shell import OWNER
from tests.server.node.membership.hosts import (
    command,
    configure,
    formed,
    in_use,
    install,
    plan_growth,
    running,
    spec_at,
    votes,
)
from ticketing.common.units import MS, SECOND
from ticketing.operate.api_client.client import Reply
from ticketing.operate.api_client.health import cluster_health
from ticketing.protocol import frames
from ticketing.server.admin.status_json import status_json
from ticketing.server.node.errors import CannotError
from ticketing.server.node.peers.framing import PeerKind
from ticketing.server.node.settings import NODES, NodeList


def status_of_exit(cluster, machine):
    cluster.world.until(lambda: machine.node is None, 10 * SECOND)
    return machine.stopped[0]


def form_again(cluster, machines):
    """Lose the domain, and form one from these machines without touching their configuration."""
    for machine in running(cluster):
        machine.kill()
    for machine in machines:
        machine.start()
    cluster.world.run(2 * SECOND)
    current = (machine for machine in running(cluster) if not machine.up.local.retirement)
    proposer = next(machine for machine in current if machine.spec.name == in_use(machine).names[0])
    proposer.call(lambda: proposer.up.form(first=True, first_token=0))
    cluster.world.until(cluster.serving)


# --- replaced hosts


def replace(cluster, old, host):
    """Replace a stopped node. Only the new machine's configuration knows of it."""
    old.kill()
    nodes, name = in_use(running(cluster)[0]), old.spec.name
    spec = spec_at(name, host, nodes.generation + 1)
    prepared = NodeList(nodes.generation, tuple(spec if n.name == name else n for n in nodes.nodes))
    new = install(cluster, name, prepared, f"{spec.generation}@{running(cluster)[0].up.local.domain_id}")
    new.start()
    cluster.world.until(lambda: votes(new))
    cluster.world.run(100 * MS)
    new.settings = msgspec.structs.replace(new.settings, operator_command=None)
    return new


def test_clients_that_ask_get_each_new_list_of_members_once():
    cluster = formed()
    old, follower = cluster.followers
    *asking, silent = [cluster.connect(machine) for machine in (cluster.leader, follower, follower)]
    for client in asking:
        client.send(frames.encode_members() * 2)
    before = {machine.spec.client for machine in cluster.machines}
    cluster.world.run(10 * MS)
    after = before - {old.spec.client} | {replace(cluster, old, "elsewhere").spec.client}
    assert after != before
    for client in asking:
        lists = [set(reply[4].decode().split()) for reply in client.replies_with(frames.MEMBERS)]
        assert lists == [before, after]
    assert not silent.replies_with(frames.MEMBERS)


@pytest.mark.costly(quick=1)
@pytest.mark.parametrize("host", ["b", "elsewhere"])
@pytest.mark.parametrize("since", ["nothing", "restarts", "lost disks", "a new domain"])
def test_replaced_host_cannot_take_the_seat_of_its_stopped_successor(host, since):
    cluster = formed()
    a, old, c = cluster.machines
    new = replace(cluster, old, host)
    if since == "a new domain":
        form_again(cluster, [a, new, c])
    elif since != "nothing":
        for machine in (a, c):
            machine.kill()
            if since == "lost disks":
                machine.disk.clear()
            machine.start()
            cluster.world.until(lambda machine=machine: votes(machine))
            cluster.world.run(SECOND)
    new.kill()
    cluster.world.run(2 * SECOND)
    old.start()
    assert status_of_exit(cluster, old) == 12
    assert "was replaced or removed" in old.stopped[1]
    new.start()
    cluster.world.until(lambda: votes(new))


def findings_of(cluster):
    replies = [Reply(m.spec.name, m.spec.admin, status_json(m.up.status()), None) for m in running(cluster)]
    return {finding.code: finding for finding in cluster_health(replies).findings}


def test_status_stops_reporting_an_address_that_a_current_node_has_taken():
    """Otherwise it would tell the operator to delete that node's directory."""
    cluster = formed()
    old = cluster.machines[1]
    second = replace(cluster, old, "elsewhere")
    old.start()
    status_of_exit(cluster, old)
    assert "retired_host" in findings_of(cluster)
    replace(cluster, second, "b")
    assert "retired_host" not in findings_of(cluster)


def test_status_reports_the_attempts_of_a_replaced_host():
    cluster = formed()
    old = cluster.machines[1]
    replace(cluster, old, "elsewhere")
    findings = functools.partial(findings_of, cluster)
    assert "retired_host" not in findings()
    old.start()
    status_of_exit(cluster, old)
    assert "b at b:6225 tried to join" in str(findings()["retired_host"].message)
    assert {finding.level for finding in findings().values()} == {"notice"}
    assert "config_outdated" in findings()
    for machine in running(cluster):
        configure(machine, in_use(machine))
        machine.up.reload(machine.settings)
    assert "config_outdated" not in findings()


def test_old_host_that_slept_through_a_new_domain_exits():
    cluster = formed()
    a, old, c = cluster.machines
    old.pause()
    old.cut = True
    new = install(cluster, "b", NodeList(0, (a.spec, spec_at("b", "elsewhere", 1), c.spec)), "command")
    new.start()
    cluster.world.until(lambda: votes(new))
    cluster.world.run(100 * MS)
    cluster.machines.remove(old)
    form_again(cluster, [a, new, c])
    old.cut = False
    old.resume()
    assert status_of_exit(cluster, old) == 12


def test_each_replacement_retires_all_earlier_ones():
    cluster = formed()
    first = cluster.machines[1]
    second = replace(cluster, first, "second")
    replace(cluster, second, "third").kill()
    for old in (first, second):
        old.start()
        assert status_of_exit(cluster, old) == 12


@pytest.mark.costly(quick=2)
@pytest.mark.parametrize("name", "abc")
def test_replacement_can_be_announced_again_while_it_runs(name):
    """Resuming `node replace` does that, perhaps to a leader that never saw the first announcement."""
    cluster = formed()
    specs = tuple(spec_at(name, "new", 1) if m.spec.name == name else m.spec for m in cluster.machines)
    new = install(cluster, name, NodeList(0, specs), "command")
    new.drops = lambda _name, kind, _payload: kind == PeerKind.SNAPSHOT
    new.start()
    cluster.world.run(3 * SECOND)
    assert not votes(new)
    assert command(cluster, "replace", name, command_id="command")["change"]["command_id"] == "command"
    with pytest.raises(CannotError, match="one change at a time"):
        command(cluster, "replace", name, command_id="another")


def test_prepared_replacement_retires_nobody_before_it_votes():
    cluster = formed()
    a, old, c = cluster.machines
    new = install(cluster, "b", NodeList(0, (a.spec, spec_at("b", "elsewhere", 1), c.spec)), "command")
    new.drops = lambda _name, kind, _payload: kind == PeerKind.SNAPSHOT
    new.start()
    cluster.world.run(3 * SECOND)
    command(cluster, "undo", "b", command_id="command")
    cluster.world.run(SECOND)
    assert votes(old)
    assert all(NODES not in machine.disk for machine in (a, old, c))


@pytest.mark.parametrize("resumed", [False, True])
def test_prepared_replacement_joins_a_later_domain_only_if_it_is_announced_again(resumed):
    """The new domain cannot know whether the replacement was undone."""
    cluster = formed()
    a, old, c = cluster.machines
    command_id = f"command@{a.up.local.domain_id}"
    if not resumed:
        command(cluster, "undo", "b", command_id=command_id)
        cluster.world.run(100 * MS)
    form_again(cluster, [a, old, c])
    new = install(cluster, "b", NodeList(0, (a.spec, spec_at("b", "elsewhere", 1), c.spec)), command_id)
    new.start()
    cluster.world.run(4 * SECOND)
    assert votes(old)
    if resumed:
        command(cluster, "replace", "b", command_id=command_id)
        cluster.world.until(lambda: votes(new), 15 * SECOND)
    else:
        old.kill()
        assert status_of_exit(cluster, new) == 12


def test_operator_retires_a_destroyed_host_without_a_leader():
    """Reloading one survivor's file is enough, and the files alone keep the old host out."""
    cluster = formed()
    a, old, c = cluster.machines
    old.kill()
    c.kill()
    c.start()
    nodes = NodeList(1, (a.spec, spec_at("b", "elsewhere", 1), c.spec))
    configure(a, nodes)
    a.call(lambda: a.up.reload(a.settings))
    cluster.world.until(lambda: in_use(c) == nodes)
    a.disk.pop(NODES, None)
    form_again(cluster, [a, old, install(cluster, "b", nodes), c])
    assert status_of_exit(cluster, old) == 12


@pytest.mark.parametrize("flaw", ["two nodes", "a shared address", "not settled"])
def test_a_reload_ignores_a_list_that_is_invalid_or_not_settled(flaw):
    a, b, c = formed().machines
    before = in_use(a)
    nodes = {
        "two nodes": (a.spec, b.spec),
        "a shared address": (a.spec, b.spec, spec_at("c", "b", 1)),
        "not settled": (spec_at("a", "a", 2), b.spec, c.spec),
    }
    configure(a, NodeList(1, nodes[flaw]))
    a.up.reload(a.settings)
    assert (in_use(a), a.up.local.retirement) == (before, "")


def prepare(cluster, host, generation=1, command_id="command"):
    """Return a machine that is prepared to replace b."""
    a, _, c = cluster.machines[:3]
    return install(cluster, "b", NodeList(0, (a.spec, spec_at("b", host, generation), c.spec)), command_id)


def refusal_of(cluster, name, *arguments, **options):
    with pytest.raises(CannotError) as raised:
        command(cluster, name, *arguments, **options)
    return raised.value.reason


@pytest.mark.parametrize("host", ["b", "elsewhere"])
def test_undone_installation_stays_out_of_later_domains(host):
    cluster = formed()
    a, old, c = cluster.machines
    command(cluster, "undo", "b", command_id="command", generation=1)
    cluster.world.run(100 * MS)
    assert refusal_of(cluster, "undo", "b", command_id="command", generation=1) == "already_undone"
    for machine in cluster.machines:
        machine.kill()
    abandoned = prepare(cluster, host)
    for machine in (a, abandoned, c):
        machine.start()
    assert status_of_exit(cluster, abandoned) == 12
    for machine in (a, c):
        assert [row.address for row in machine.up.status().membership.retired] == [f"{host}:6225"]
    form_again(cluster, [a, old, c])


def test_undo_is_refused_in_a_later_domain_once_the_replacement_votes():
    cluster = formed()
    a, old, c = cluster.machines
    form_again(cluster, [a, replace(cluster, old, "elsewhere"), c])
    assert refusal_of(cluster, "undo", "b", command_id="1@earlier", generation=1) == "already_replaced"
    assert refusal_of(cluster, "undo", "b", command_id="", generation=2**31 - 2) == "invalid"


@pytest.mark.parametrize("name", "ab")
def test_open_replacement_on_another_host_does_not_block_a_bootstrap(name):
    cluster = formed()
    specs = tuple(spec_at(name, "new", 1) if m.spec.name == name else m.spec for m in cluster.machines)
    install(cluster, name, NodeList(0, specs), "command@earlier")
    form_again(cluster, cluster.machines)
    assert all(map(votes, cluster.machines[:3]))


def test_second_installation_of_one_generation_cannot_evict_the_first():
    cluster = formed()
    twin = prepare(cluster, "twin")
    new = replace(cluster, cluster.machines[1], "elsewhere")
    twin.start()
    assert status_of_exit(cluster, twin) == 12
    assert votes(new)


def test_open_replacements_of_two_nodes_both_join():
    cluster = formed(5)
    specs, machines = [machine.spec for machine in cluster.machines], []
    for old in cluster.followers[:2]:
        old.kill()
        name = old.spec.name
        nodes = tuple(spec_at(name, f"new-{name}", 1) if spec.name == name else spec for spec in specs)
        machines.append(install(cluster, name, NodeList(0, nodes), name))
    for machine in machines:
        machine.start()
        cluster.world.until(lambda machine=machine: votes(machine))
        cluster.world.run(SECOND)
    assert in_use(cluster.leader).generation == 2


def test_removed_node_passes_on_the_only_copy_of_the_list():
    cluster = formed(5)
    *kept, first, second = cluster.machines
    shrink(cluster, first, second)
    first.disk[NODES] = kept[0].disk[NODES]
    for machine in kept:
        del machine.disk[NODES]
    form_again(cluster, [*kept, first])
    assert status_of_exit(cluster, first) == 12
    assert len(cluster.leader.up.raft.configuration.voters) == 3


def test_retired_node_exits_even_if_it_reaches_nobody():
    cluster = formed()
    a, old, c = cluster.machines
    for machine in cluster.machines:
        machine.kill()
    old.disk[NODES] = msgspec.json.encode(NodeList(1, (a.spec, spec_at("b", "elsewhere", 1), c.spec)))
    old.start()
    assert status_of_exit(cluster, old) == 12


def test_newest_list_wins_over_one_that_only_the_retired_node_stored():
    cluster = formed()
    a, old, c = cluster.machines
    old.disk[NODES] = msgspec.json.encode(NodeList(1, (a.spec, spec_at("b", "elsewhere", 1), c.spec)))
    configure(a, NodeList(3, (a.spec, old.spec, c.spec)))
    form_again(cluster, [a, old, c])
    assert votes(old)


def test_a_list_that_was_edited_by_mistake_removes_nobody():
    cluster = formed(5)
    a = cluster.machines[0]
    a.call(lambda: a.up.transfer("b"))
    cluster.world.run(SECOND)
    a.kill()
    configure(a, NodeList(0, a.settings.places[:3]))
    a.start()
    cluster.world.until(lambda: votes(a))
    cluster.world.run(SECOND)
    cluster.leader.call(lambda: cluster.leader.up.transfer("a"))
    cluster.world.run(5 * SECOND)
    assert cluster.leader is a
    assert all(map(votes, cluster.machines))


@pytest.mark.parametrize("names", ["ab", "abcd", "aab"])
def test_invalid_list_from_a_peer_changes_nothing(names):
    cluster = formed()
    a, b, _ = cluster.machines
    nodes = NodeList(9, tuple(spec_at(name, f"host{n}", 9) for n, name in enumerate(names)))
    b.up.peers.send(a.up.incarnation, PeerKind.NODES, msgspec.msgpack.encode(nodes))
    cluster.world.run(100 * MS)
    assert a.logged("a peer's message cannot be read")
    assert in_use(a).generation == 0


# --- resize


def grow(cluster, names="de"):
    added = plan_growth(cluster, names)
    for machine in added:
        machine.start()
    cluster.world.until(lambda: all(map(votes, added)))
    cluster.world.run(100 * MS)
    return added


def shrink(cluster, *machines):
    names = [machine.spec.name for machine in machines]
    command(cluster, "resize", (), names, generation=in_use(cluster.leader).generation + 1)
    assert [status_of_exit(cluster, machine) for machine in machines] == [12, 12]
    cluster.settle()
    cluster.world.run(100 * MS)


def resize_of(cluster):
    return cluster.leader.up.reports.members()["resize"]


def test_resize_keeps_the_holder_and_the_queue():
    cluster = formed()
    leader = cluster.leader
    holder, *waiters = (cluster.connect(leader) for _ in range(3))
    token = cluster.request(holder, frames.encode_q(0, 200, OWNER, b"k"), b"G")[1]
    for number, waiter in enumerate(waiters, 1):
        waiter.send(frames.encode_q(200, 5, OWNER + number, b"k"))
        cluster.world.run(10 * MS)
    added = grow(cluster)
    assert len(leader.up.raft.configuration.voters) == 5
    shrink(cluster, added[0], cluster.followers[0])
    assert len(leader.up.raft.configuration.voters) == 3
    assert leader.up.state.table.held.get(b"k").token == token
    queue = leader.up.reports.key(b"k", None, 9)["waiters"]
    assert [waiter["owner"] for waiter in queue] == [str(OWNER + 1), str(OWNER + 2)]
    assert resize_of(cluster) is None
    cluster.world.run(2 * SECOND)
    assert [len(machine.up.status().clock.peers) for machine in running(cluster)] == [2, 2, 2]


@pytest.mark.costly
def test_removed_nodes_stay_out_even_when_their_names_return():
    cluster = formed(5)
    removed = [cluster.leader, cluster.followers[0]]
    shrink(cluster, *removed)
    for returned in (False, True):
        if returned:
            grow(cluster, [machine.spec.name for machine in removed])[0].kill()
        for machine in removed:
            machine.disk.pop(NODES, None)
            machine.start()
            assert status_of_exit(cluster, machine) == 12


@pytest.mark.costly
def test_one_new_node_waits_as_a_learner_while_voters_and_learners_restart():
    cluster = formed()
    d, e = plan_growth(cluster)
    d.start()
    for victim in (cluster.leader, d):
        cluster.world.run(3 * SECOND)
        victim.kill()
        victim.start()
    cluster.world.run(5 * SECOND)
    configuration = cluster.leader.up.raft.configuration
    assert (len(configuration.voters), configuration.learners) == (3, (d.up.member,))
    assert all(map(votes, cluster.machines[:3]))
    assert resize_of(cluster)["why"] == "waiting for e to start and join"
    with pytest.raises(CannotError, match="being resized"):
        command(cluster, "replace", "a", command_id="command")
    e.start()
    cluster.world.until(lambda: votes(d) and votes(e))


def test_undo_retires_the_new_nodes_until_the_voters_change():
    cluster = formed()
    d, e = plan_growth(cluster)
    d.start()
    cluster.world.run(3 * SECOND)
    command(cluster, "undo_resize", generation=1)
    assert status_of_exit(cluster, d) == 12
    e.start()
    assert status_of_exit(cluster, e) == 12
    assert resize_of(cluster) is None
    for machine in plan_growth(cluster):
        machine.start()
    cluster.world.until(lambda: cluster.leader.up.raft.configuration.joint)
    assert resize_of(cluster)["state"] == "swapping"
    with pytest.raises(CannotError, match="already changing"):
        command(cluster, "undo_resize", generation=2)


@pytest.mark.parametrize(
    ("add", "remove", "generation", "reason"),
    [
        ("d", "", 1, "3 or 5 nodes, not 4"),
        ("", "bc", 1, "3 or 5 nodes, not 1"),
        ("de", "bc", 1, "either adds"),
        ("", "xy", 1, "no node x"),
        ("cd", "", 1, "used twice"),
        ("de", "", 7, "generation 1, not 7"),
    ],
)
def test_invalid_request_is_refused(add, remove, generation, reason):
    cluster = formed()
    with pytest.raises(CannotError, match=reason):
        command(cluster, "resize", [spec_at(n, f"new-{n}", 0) for n in add], remove, generation=generation)
    assert resize_of(cluster) is None


def test_resize_is_refused_while_a_node_is_down():
    cluster = formed()
    follower = cluster.followers[0]
    follower.kill()
    cluster.world.run(100 * MS)
    with pytest.raises(CannotError, match=f"{follower.spec.name} is down"):
        plan_growth(cluster)


@pytest.mark.costly(quick=2)
@pytest.mark.parametrize("knowing", ["", "a", "d"])
def test_growth_completes_after_a_quorum_loss(knowing):
    """`knowing` is the only node whose disk got the new list. The new nodes come back last."""
    cluster = formed()
    old, added = cluster.machines[:], grow(cluster)
    for machine in cluster.machines:
        if machine.spec.name != knowing:
            del machine.disk[NODES]
    form_again(cluster, cluster.machines if knowing == "a" else old)
    if knowing != "a":
        for machine in added:
            machine.start()
        command(cluster, "resize", [machine.spec for machine in added], (), generation=1)
    cluster.world.until(lambda: all(map(votes, cluster.machines)))
    state = command(cluster, "resize", [machine.spec for machine in added], (), generation=1)["resize"][
        "state"
    ]
    assert state in ("swapping", "done")


@pytest.mark.costly
def test_survivors_of_a_growth_form_a_domain_without_a_restart():
    cluster = formed()
    grow(cluster)
    a, _, *lost = cluster.machines
    for machine in lost:
        machine.kill()
    for machine in lost:
        machine.start()
    cluster.world.run(32 * SECOND)
    a.call(lambda: a.up.form(first=True, first_token=0))
    cluster.world.until(lambda: cluster.serving() and all(map(votes, cluster.machines)))


@pytest.mark.costly
def test_a_learner_that_outlives_its_domain_exits_to_be_restarted():
    cluster = formed()
    old = list(cluster.machines)
    learner, _ = plan_growth(cluster)
    learner.start()
    cluster.world.until(lambda: learner.up.state and learner.up.state.applied_index)
    for machine in old:
        machine.kill()
        machine.start()
    old[0].call(lambda: old[0].up.form(first=True, first_token=0))
    cluster.world.until(lambda: learner.stopped, 40 * SECOND)
    assert (learner.stopped[0], "formed a new domain" in learner.stopped[1]) == (1, True)


def test_a_prepared_replacement_does_not_block_the_rejoin_that_a_resize_needs():
    cluster = formed()
    restarted, nodes = cluster.followers[0], in_use(cluster.leader)
    added = plan_growth(cluster)
    cluster.world.run(SECOND)
    restarted.kill()
    spec = spec_at(restarted.spec.name, "elsewhere", 1)
    prepared = NodeList(0, tuple(spec if node.name == spec.name else node for node in nodes.nodes))
    install(cluster, spec.name, prepared, "command").start()
    cluster.world.run(2 * SECOND)
    for machine in (restarted, *added):
        machine.start()
    cluster.world.until(lambda: all(map(votes, added)))


def test_shrunk_cluster_forms_again_without_its_first_node():
    cluster = formed(5)
    a, b, *kept = cluster.machines
    shrink(cluster, a, b)
    for machine in (a, b, *kept[:2]):
        machine.disk.pop(NODES, None)
    form_again(cluster, cluster.machines)
    assert len(cluster.leader.up.raft.configuration.voters) == 3
    assert (status_of_exit(cluster, a), status_of_exit(cluster, b)) == (12, 12)
