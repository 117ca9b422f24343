"""The rules of the bootstrap protocol."""

from collections.abc import Callable

import msgspec
import pytest

from tests.server.node.bootstrap.model import START_WALL_MS, BootstrapCluster
from ticketing.common.units import MS, SECOND
from ticketing.server.node.bootstrap.messages import (
    Decline,
    Formed,
    Promise,
    Propose,
    Record,
    Recorded,
    decode_bootstrap,
    encode_bootstrap,
)
from ticketing.server.node.bootstrap.proposer import REQUEST_NS
from ticketing.server.node.bootstrap.state import LEADERLESS_NS, RELEASE_MS
from ticketing.server.node.state.initial import (
    FIRST_TOKEN_MAX,
    QUARANTINE_S,
    TOKENS_PER_S,
    InitialState,
    clock_token,
)


def started(count: int = 3, *, permit: str = "permit", age_s: int = 60) -> BootstrapCluster:
    cluster = BootstrapCluster(count, permit=permit, age_s=age_s)
    cluster.start()
    cluster.connect_all()
    return cluster


def formed(count: int = 3) -> BootstrapCluster:
    cluster = started(count)
    cluster.run(2)
    assert len(cluster.formed) == 1
    return cluster


def only(cluster: BootstrapCluster) -> InitialState:
    (state,) = cluster.formed.values()
    return state


def form(cluster: BootstrapCluster, *, first: bool = False, first_token: int = 0) -> str | None:
    process = cluster.process(1)
    reason = process.bootstrap.operator_form(first=first, first_token=first_token, now_ns=cluster.now_ns)
    process.execute()
    return reason


# --- permits


@pytest.mark.parametrize("count", [3, 5])
def test_permits_form_one_domain_without_quarantine(count: int) -> None:
    cluster = started(count)
    cluster.run(2)
    state = only(cluster)
    assert [process.joined for process in cluster.processes()] == [state.domain_id] * count
    assert [(member.place, member.node_id) for member in state.members] == [
        (f"node-{number}", number) for number in range(1, count + 1)
    ]
    assert [member.incarnation for member in state.members] == [
        process.incarnation for process in cluster.processes()
    ]
    assert state.members[1][3:] == ("h2:5225", "h2:6225", "h2:7225")
    assert state.quarantine_s == 0
    assert state.permit == "permit"
    assert state.delta_ns == 500 * MS
    assert state.first_token == clock_token(state.formed_wall_ms)
    assert abs(state.first_token // TOKENS_PER_S - START_WALL_MS // 1000 - 1000) <= 2
    assert len(state.domain_id) == 16
    assert state.domain == f"{state.first_token}.{state.domain_id}"
    for process in cluster.processes():
        assert process.machine.record == state
        assert process.bootstrap.formed
        assert process.bootstrap.permit == ""
        assert process.bootstrap.waiting_for == []
        assert process.bootstrap.state_text == "formed"


def test_without_permit_nothing_forms() -> None:
    cluster = started(permit="")
    cluster.run(100)
    assert not cluster.formed
    for process in cluster.processes():
        assert "operator" in process.bootstrap.state_text
        assert process.bootstrap.should_join
    assert "node-2: has no valid permit" in cluster.process(1).bootstrap.waiting_for


def _one_down(cluster: BootstrapCluster) -> None:
    cluster.kill("node-3")


def _one_link_missing(cluster: BootstrapCluster) -> None:
    cluster.cut("node-2", "node-3")


def _another_permit(cluster: BootstrapCluster) -> None:
    cluster.kill("node-3")
    cluster.machines["node-3"].permit = "another"
    cluster.start("node-3")
    cluster.connect_all()


def _no_permit(cluster: BootstrapCluster) -> None:
    cluster.kill("node-3")
    cluster.machines["node-3"].permit = ""
    cluster.start("node-3")
    cluster.connect_all()


def _another_configuration(cluster: BootstrapCluster) -> None:
    cluster.kill("node-3")
    cluster.machines["node-3"].cluster = "another"
    cluster.start("node-3")
    cluster.connect_all()


def _another_delta(cluster: BootstrapCluster) -> None:
    cluster.kill("node-3")
    cluster.machines["node-3"].delta_ns = 200 * MS
    cluster.start("node-3")
    cluster.connect_all()


def _clock_off(cluster: BootstrapCluster) -> None:
    cluster.machines["node-3"].wall_offset_ms = 501


def _clocks_off_between_others(cluster: BootstrapCluster) -> None:
    # Each within Δ of node-1, not of each other.
    cluster.machines["node-2"].wall_offset_ms = -400
    cluster.machines["node-3"].wall_offset_ms = 400


def _clock_unknown(cluster: BootstrapCluster) -> None:
    cluster.clocks_unknown.add(frozenset(("node-2", "node-3")))


def _before_release(cluster: BootstrapCluster) -> None:
    for machine in cluster.machines.values():
        machine.wall_offset_ms = RELEASE_MS - START_WALL_MS - 100_000_000


@pytest.mark.parametrize(
    ("obstruct", "reason"),
    [
        (_one_down, "node-3: is not connected"),
        (_one_link_missing, "node-3: is not connected to node-2"),
        (_another_permit, "node-3: has a different permit"),
        (_no_permit, "node-3: has no valid permit"),
        (_another_configuration, "node-3: has a different configuration"),
        (_another_delta, "200 ms"),
        (_clock_off, "node-3: its clock and that of node-1 are too far apart"),
        (_clocks_off_between_others, "are too far apart"),
        (_clock_unknown, "not yet compared"),
        (_before_release, "node-1: its clock shows a date"),
    ],
)
def test_obstacle_is_reported(obstruct: Callable[[BootstrapCluster], None], reason: str) -> None:
    cluster = started()
    obstruct(cluster)
    cluster.run(5)
    assert not cluster.formed
    assert not any(machine.history for machine in cluster.machines.values())
    assert reason in "; ".join(cluster.process(1).bootstrap.waiting_for)


def test_bootstrap_continues_when_obstacles_clear() -> None:
    cluster = started()
    _clock_unknown(cluster)
    _one_link_missing(cluster)
    cluster.run(5)
    cluster.clocks_unknown.clear()
    cluster.connect_all()
    cluster.run(2)
    only(cluster)


def test_acceptor_reports_its_obstacles() -> None:
    cluster = started()
    assert cluster.process(2).bootstrap.waiting_for != []
    cluster.process(2).bootstrap.tick(cluster.now_ns, cluster.process(2).wall_ms)
    assert cluster.process(2).bootstrap.waiting_for == ["node-1: has not proposed a domain yet"]
    cluster.cut("node-2", "node-3")
    assert cluster.process(2).bootstrap.waiting_for == ["node-3: is not connected to node-2"]


@pytest.mark.parametrize(
    ("age_s", "quarantine_s"), [(3590, 0), (3700, QUARANTINE_S), (-3590, 0), (-3700, QUARANTINE_S)]
)
def test_a_permit_serves_at_once_within_an_hour_of_init(age_s: int, quarantine_s: int) -> None:
    cluster = started(age_s=age_s)
    cluster.run(2)
    assert only(cluster).quarantine_s == quarantine_s


def test_one_stale_permit_causes_quarantine() -> None:
    cluster = BootstrapCluster(3)
    cluster.machines["node-3"].made_ms -= 3_600_000
    cluster.start()
    cluster.connect_all()
    cluster.run(2)
    assert only(cluster).quarantine_s == QUARANTINE_S


def test_two_processes_for_one_node_block_bootstrap() -> None:
    cluster = started()
    stray = cluster.process(3).peer()
    stray = msgspec.structs.replace(stray, facts=msgspec.structs.replace(stray.facts, incarnation=999))
    cluster.process(1).bootstrap.peer_up(stray, cluster.now_ns)
    cluster.run(3)
    assert not cluster.formed
    assert "node-3: more than one process is up" in cluster.process(1).bootstrap.waiting_for
    cluster.process(1).bootstrap.peer_down(stray, cluster.now_ns)
    cluster.run(2)
    only(cluster)


# --- two rounds


def step(cluster: BootstrapCluster, sender: str, receiver: str) -> object:
    """Delivers one message and returns it."""
    message = decode_bootstrap(cluster.links[sender, receiver][0][1])
    cluster.deliver(sender, receiver)
    return message


def test_nothing_is_written_before_all_have_promised() -> None:
    cluster = started()
    cluster.tick()
    assert isinstance(step(cluster, "node-1", "node-2"), Propose)
    assert isinstance(step(cluster, "node-2", "node-1"), Promise)
    assert not cluster.storing()
    assert cluster.busy_links() != []
    assert isinstance(step(cluster, "node-1", "node-3"), Propose)
    assert isinstance(step(cluster, "node-3", "node-1"), Promise)
    assert [process.machine.name for process in cluster.storing()] == ["node-1"]


def test_an_obstacle_that_appears_after_the_proposal_stops_the_proposer() -> None:
    cluster = started()
    cluster.tick()
    cluster.process(1).clock_approved = lambda: False
    cluster.run(2)
    assert [machine.record for machine in cluster.machines.values()] == [None] * 3


def _up_to_own_record(cluster: BootstrapCluster) -> None:
    cluster.tick()
    for name in ("node-2", "node-3"):
        step(cluster, "node-1", name)
        step(cluster, name, "node-1")


def test_proposer_records_first() -> None:
    cluster = started()
    _up_to_own_record(cluster)
    assert cluster.busy_links() == []
    cluster.process(1).finish_store()
    assert isinstance(step(cluster, "node-1", "node-2"), Record)


def test_domain_forms_after_all_records_are_on_disk() -> None:
    cluster = started()
    _up_to_own_record(cluster)
    cluster.process(1).finish_store()
    step(cluster, "node-1", "node-2")
    assert ("node-2", "node-1") not in cluster.busy_links()
    cluster.process(2).finish_store()
    assert isinstance(step(cluster, "node-2", "node-1"), Recorded)
    assert not cluster.process(1).bootstrap.formed
    assert "node-3: has not recorded" in "; ".join(cluster.process(1).bootstrap.waiting_for)
    step(cluster, "node-1", "node-3")
    cluster.process(3).finish_store()
    assert isinstance(step(cluster, "node-3", "node-1"), Recorded)
    assert cluster.process(1).bootstrap.formed
    assert not cluster.process(2).bootstrap.formed


def test_promise_ends_with_its_link() -> None:
    cluster = started()
    _up_to_own_record(cluster)
    cluster.process(1).finish_store()
    record = decode_bootstrap(cluster.links["node-1", "node-2"][0][1])
    cluster.cut("node-1", "node-2")
    cluster.connect("node-1", "node-2")
    cluster.links["node-1", "node-2"].clear()
    process = cluster.process(2)
    process.bootstrap.receive(cluster.process(1).peer(), record, cluster.now_ns, process.wall_ms)
    (answer,) = process.bootstrap.take_output().messages
    assert isinstance(answer[1], Decline)
    assert "expired" in answer[1].reason


def test_promise_is_for_one_proposer_process() -> None:
    cluster = started()
    cluster.tick()
    step(cluster, "node-1", "node-2")
    promise = decode_bootstrap(cluster.links["node-2", "node-1"][0][1])
    assert isinstance(promise, Promise)
    assert promise.proposer == cluster.process(1).incarnation
    cluster.kill("node-1")
    cluster.start("node-1")
    cluster.connect_all()
    cluster.tick()
    cluster.links["node-2", "node-1"].append((0, encode_bootstrap(promise)))
    step(cluster, "node-2", "node-1")
    cluster.settle()
    cluster.run(2)
    assert only(cluster).members[0].incarnation == cluster.process(1).incarnation


@pytest.mark.parametrize(
    "change",
    [
        {"cluster": "another"},
        {"delta_ns": 1},
        {"quarantine_s": 100},
        {"first_token": 0},
        {"first_token": FIRST_TOKEN_MAX + 1},
        {"members": ()},
    ],
)
def test_invalid_initial_state_is_declined(change: dict[str, object]) -> None:
    cluster = started()
    _up_to_own_record(cluster)
    cluster.process(1).finish_store()
    record = decode_bootstrap(cluster.links["node-1", "node-2"].pop()[1])
    assert isinstance(record, Record)
    invalid = Record(msgspec.structs.replace(record.state, **change))
    cluster.links["node-1", "node-2"].append((0, encode_bootstrap(invalid)))
    step(cluster, "node-1", "node-2")
    assert isinstance(step(cluster, "node-2", "node-1"), Decline)
    assert not cluster.process(2).to_store
    assert cluster.process(2).bootstrap.recorded is None


@pytest.mark.parametrize("number", [0, 1])
def test_initial_state_with_old_incarnations_is_declined(number: int) -> None:
    cluster = started()
    _up_to_own_record(cluster)
    cluster.process(1).finish_store()
    record = decode_bootstrap(cluster.links["node-1", "node-2"].pop()[1])
    assert isinstance(record, Record)
    members = list(record.state.members)
    members[number] = members[number]._replace(incarnation=77)
    invalid = Record(msgspec.structs.replace(record.state, members=tuple(members)))
    cluster.links["node-1", "node-2"].append((0, encode_bootstrap(invalid)))
    step(cluster, "node-1", "node-2")
    answer = step(cluster, "node-2", "node-1")
    assert isinstance(answer, Decline)
    assert "restarted" in answer.reason


def test_a_promise_is_for_one_proposal() -> None:
    cluster = started()
    _up_to_own_record(cluster)
    cluster.process(1).finish_store()
    record = decode_bootstrap(cluster.links["node-1", "node-2"].pop()[1])
    assert isinstance(record, Record)
    other = Record(msgspec.structs.replace(record.state, domain_id="f" * 16))
    cluster.links["node-1", "node-2"].append((0, encode_bootstrap(other)))
    step(cluster, "node-1", "node-2")
    assert isinstance(step(cluster, "node-2", "node-1"), Decline)
    assert cluster.process(2).bootstrap.recorded is None


def test_record_from_another_incarnation_does_not_count() -> None:
    cluster = started()
    _up_to_own_record(cluster)
    proposer = cluster.process(1)
    state = proposer.to_store[0]
    cluster.kill("node-2")
    cluster.start("node-2")
    cluster.connect("node-1", "node-2")
    cluster.links["node-2", "node-1"].append((0, encode_bootstrap(Recorded(state.domain_id))))
    step(cluster, "node-2", "node-1")
    proposer.finish_store()
    cluster.settle()
    assert not proposer.bootstrap.formed


def test_only_the_first_node_may_propose() -> None:
    cluster = started()
    process = cluster.process(3)
    proposal = Propose("0" * 16, False, "permit", "digest", 500 * MS)
    process.bootstrap.receive(cluster.process(2).peer(), proposal, cluster.now_ns, process.wall_ms)
    assert process.bootstrap.take_output().messages == []
    proposer = cluster.process(1)
    proposer.bootstrap.receive(cluster.process(2).peer(), proposal, cluster.now_ns, proposer.wall_ms)
    sent = proposer.bootstrap.take_output().messages
    assert not any(isinstance(message, Promise | Decline) for _, message in sent)


def test_unlinked_sender_is_ignored() -> None:
    cluster = started()
    process = cluster.process(2)
    stray = cluster.process(1).peer()
    stray = msgspec.structs.replace(stray, facts=msgspec.structs.replace(stray.facts, incarnation=999))
    proposal = Propose("0" * 16, False, "permit", "digest", 500 * MS)
    process.bootstrap.receive(stray, proposal, cluster.now_ns, process.wall_ms)
    assert process.bootstrap.take_output().messages == []


# --- interruptions


def test_broken_link_only_delays_recording() -> None:
    cluster = started()
    _up_to_own_record(cluster)
    cluster.process(1).finish_store()
    cluster.cut("node-1", "node-2")
    cluster.run(20)
    assert not cluster.formed
    cluster.connect_all()
    cluster.run(2)
    state = only(cluster)
    assert all(process.joined == state.domain_id for process in cluster.processes())


def test_crash_after_recording_does_not_block_the_domain() -> None:
    cluster = started()
    _up_to_own_record(cluster)
    cluster.process(1).finish_store()
    step(cluster, "node-1", "node-2")
    cluster.process(2).finish_store()
    step(cluster, "node-2", "node-1")
    cluster.kill("node-2")
    cluster.start("node-2")
    cluster.connect_all()
    cluster.settle()
    cluster.run(2)
    state = only(cluster)
    assert cluster.process(1).joined == cluster.process(3).joined == state.domain_id
    assert cluster.process(2).bootstrap.should_join


def test_restart_before_recording_fails_the_proposal() -> None:
    cluster = started()
    _up_to_own_record(cluster)
    cluster.process(1).finish_store()
    cluster.kill("node-2")
    cluster.start("node-2")
    cluster.connect_all()
    cluster.run(5)
    assert not cluster.formed
    assert "cannot be completed: node-2" in "; ".join(cluster.process(1).notes)


def test_proposer_crash_before_recording_keeps_the_permits() -> None:
    cluster = started()
    cluster.tick()
    for name in ("node-2", "node-3"):
        step(cluster, "node-1", name)
    cluster.kill("node-1")
    cluster.start("node-1")
    cluster.connect_all()
    cluster.run(2)
    only(cluster)


def test_proposer_crash_after_recording_uses_its_permit() -> None:
    cluster = started()
    _up_to_own_record(cluster)
    cluster.process(1).finish_store()
    cluster.kill("node-1")
    cluster.start("node-1")
    cluster.connect_all()
    cluster.run(20)
    assert not cluster.formed
    assert cluster.process(1).bootstrap.permit == ""
    assert "node-1: has no valid permit" in cluster.process(2).bootstrap.waiting_for
    assert form(cluster) is None
    cluster.run(2)
    assert only(cluster).quarantine_s == QUARANTINE_S


def test_lost_formed_message_is_repeated() -> None:
    cluster = started()
    _up_to_own_record(cluster)
    cluster.process(1).finish_store()
    for number in (2, 3):
        step(cluster, "node-1", f"node-{number}")
        cluster.process(number).finish_store()
    step(cluster, "node-2", "node-1")
    step(cluster, "node-3", "node-1")
    assert cluster.process(1).bootstrap.formed
    for link in cluster.links.values():
        link.clear()
    cluster.run(1)
    assert cluster.process(2).bootstrap.formed
    assert cluster.process(3).bootstrap.formed


def test_raft_message_proves_that_the_domain_formed() -> None:
    cluster = started()
    _up_to_own_record(cluster)
    cluster.process(1).finish_store()
    for number in (2, 3):
        step(cluster, "node-1", f"node-{number}")
        cluster.process(number).finish_store()
    step(cluster, "node-2", "node-1")
    step(cluster, "node-3", "node-1")
    for link in cluster.links.values():
        link.clear()
    process = cluster.process(2)
    process.bootstrap.domain_heard("f" * 16, cluster.now_ns)
    assert not process.bootstrap.formed
    cluster.raft_message("node-1", "node-2")
    assert process.bootstrap.formed


def test_raft_message_of_an_unrecorded_domain_is_ignored() -> None:
    cluster = started()
    cluster.process(2).bootstrap.domain_heard("f" * 16, cluster.now_ns)
    assert not cluster.process(2).bootstrap.formed


# --- successor domains


def test_restarted_cluster_waits_for_the_operator() -> None:
    cluster = formed()
    for name in cluster.machines:
        cluster.kill(name)
    cluster.start()
    cluster.connect_all()
    cluster.run(60)
    assert len(cluster.formed) == 1
    assert all(process.bootstrap.should_join for process in cluster.processes())


def test_first_token_exceeds_every_recorded_one() -> None:
    cluster = formed()
    before = only(cluster)
    for name in cluster.machines:
        cluster.kill(name)
    # Only one folder remembers the domain.
    for name in ("node-1", "node-2"):
        cluster.machines[name].record = None
        cluster.machines[name].permit = ""
    cluster.start()
    cluster.connect_all()
    cluster.run(2)
    assert form(cluster) is None
    cluster.run(2)
    after = list(cluster.formed.values())[-1]
    assert before.first_token < after.first_token == clock_token(after.formed_wall_ms)
    assert after.quarantine_s == QUARANTINE_S
    assert after.permit == ""


def test_high_token_floor_is_used() -> None:
    cluster = started(permit="")
    cluster.run(1)
    assert form(cluster, first_token=2**60) is None
    cluster.run(1)
    assert only(cluster).first_token == 2**60


def test_low_token_floor_is_ignored() -> None:
    cluster = started(permit="")
    cluster.run(1)
    assert form(cluster, first_token=5) is None
    cluster.run(1)
    assert only(cluster).first_token > START_WALL_MS // 1000 * TOKENS_PER_S


@pytest.mark.parametrize("first_token", [-1, FIRST_TOKEN_MAX + 1])
def test_a_first_token_out_of_range_is_refused(first_token: int) -> None:
    assert "first token" in (form(started(permit=""), first_token=first_token) or "")


def test_a_domain_that_would_leave_no_tokens_is_not_formed() -> None:
    cluster = formed()
    state = msgspec.structs.replace(only(cluster), first_token=FIRST_TOKEN_MAX)
    for name in cluster.machines:
        cluster.kill(name)
    cluster.machines["node-2"].record = state
    cluster.start()
    cluster.connect_all()
    cluster.run(1)
    form(cluster)
    cluster.run(2)
    assert len(cluster.formed) == 1
    assert "above" in "; ".join(cluster.process(1).notes)


@pytest.mark.parametrize(("first", "quarantine_s"), [(False, QUARANTINE_S), (True, 0)])
def test_only_form_first_skips_the_quarantine(first: bool, quarantine_s: int) -> None:
    # Missing records alone do not skip the quarantine.
    cluster = started(permit="")
    cluster.run(1)
    form(cluster, first=first)
    cluster.run(1)
    assert only(cluster).quarantine_s == quarantine_s


def test_form_voids_an_unused_permit() -> None:
    cluster = BootstrapCluster(3)
    cluster.machines["node-3"].permit = ""
    cluster.start()
    cluster.connect_all()
    cluster.run(1)
    form(cluster, first=True)
    cluster.run(1)
    only(cluster)
    for name in cluster.machines:
        cluster.kill(name)
    cluster.machines["node-3"].permit = "permit"
    cluster.start()
    cluster.connect_all()
    cluster.run(10)
    assert len(cluster.formed) == 1


def test_only_the_first_node_accepts_form() -> None:
    cluster = started(permit="")
    process = cluster.process(2)
    answer = process.bootstrap.operator_form(first=False, first_token=0, now_ns=cluster.now_ns)
    assert "node-1" in (answer or "")


def test_form_is_refused_under_a_live_leader() -> None:
    cluster = formed()
    assert "live leader" in (form(cluster) or "")


def test_node_with_a_live_leader_declines() -> None:
    cluster = formed()
    cluster.kill("node-1")
    cluster.start("node-1")
    cluster.connect_all()
    assert form(cluster) is None
    cluster.run(LEADERLESS_NS // SECOND + 5)
    assert len(cluster.formed) == 1
    assert "node-2: has a live leader" in "; ".join(cluster.process(1).bootstrap.waiting_for)


def test_survivor_takes_part_after_30_s_without_a_leader() -> None:
    cluster = formed()
    old = only(cluster).domain_id
    for name in ("node-1", "node-2"):
        cluster.kill(name)
        cluster.start(name)
    cluster.connect_all()
    assert form(cluster) is None
    cluster.run(25)
    assert len(cluster.formed) == 1
    assert cluster.process(3).joined == old
    cluster.run(8)
    assert len(cluster.formed) == 2
    new = list(cluster.formed)[-1]
    assert all(process.joined == new for process in cluster.processes())


def test_missing_leader_is_logged_after_30_s() -> None:
    cluster = formed()
    for name in ("node-1", "node-2"):
        cluster.kill(name)
    cluster.run(25)
    assert not any("no leader" in note for note in cluster.process(3).notes)
    cluster.run(8)
    assert sum("no leader for 30 s" in note for note in cluster.process(3).notes) == 1
    assert "ticketing form" in cluster.process(3).bootstrap.state_text


def test_form_replaces_a_half_formed_domain() -> None:
    cluster = started()
    _up_to_own_record(cluster)
    cluster.process(1).finish_store()
    step(cluster, "node-1", "node-2")
    cluster.process(2).finish_store()
    cluster.kill("node-3")
    cluster.start("node-3")
    cluster.connect_all()
    cluster.run(32)
    for number in (1, 2):
        assert "recorded domain" in cluster.process(number).bootstrap.state_text
    assert form(cluster) is None
    cluster.run(2)
    state = only(cluster)
    assert all(process.joined == state.domain_id for process in cluster.processes())
    half = cluster.machines["node-1"].history[0]
    assert state.first_token > half.first_token


def test_stall_does_not_count_as_leaderless_time() -> None:
    cluster = formed()
    for name in ("node-1", "node-2"):
        cluster.kill(name)
    cluster.tick(40 * SECOND)
    assert not any("no leader" in note for note in cluster.process(3).notes)


def test_blocked_form_request_expires() -> None:
    cluster = started(permit="")
    cluster.cut("node-1", "node-3")
    cluster.run(1)
    assert form(cluster) is None
    assert "operator" in cluster.process(1).bootstrap.state_text
    cluster.run(REQUEST_NS // SECOND + 2)
    assert "expired" in "; ".join(cluster.process(1).notes)
    assert "node-3: is not connected" in "; ".join(cluster.process(1).notes)
    cluster.connect_all()
    cluster.run(5)
    assert not cluster.formed


def test_expired_request_does_not_complete_a_half_formed_domain() -> None:
    cluster = started(permit="")
    cluster.run(1)
    form(cluster)
    for name in ("node-2", "node-3"):
        step(cluster, "node-1", name)
        step(cluster, name, "node-1")
    cluster.process(1).finish_store()
    cluster.cut("node-1", "node-3")
    cluster.run(REQUEST_NS // SECOND + 2)
    cluster.connect_all()
    cluster.run(5)
    assert not cluster.formed
    assert "abandoned" in "; ".join(cluster.process(1).notes)


# --- joining instead


def test_node_that_lost_its_record_joins_the_running_domain() -> None:
    cluster = formed()
    cluster.kill("node-3")
    cluster.machines["node-3"].record = None
    cluster.start("node-3")
    assert not cluster.process(3).bootstrap.should_join
    cluster.connect_all()
    assert cluster.process(3).bootstrap.should_join
    assert cluster.admit("node-3")
    assert not cluster.process(3).bootstrap.should_join


def test_half_formed_process_joins_the_surviving_domain() -> None:
    # The old domain's leader returns after one node has recorded the new domain.
    cluster = started(permit="")
    cluster.run(1)
    form(cluster)
    for name in ("node-2", "node-3"):
        step(cluster, "node-1", name)
        step(cluster, name, "node-1")
    cluster.process(1).finish_store()
    assert not cluster.process(1).bootstrap.should_join
    cluster.process(2).joined = cluster.process(3).joined = "a" * 16
    cluster.relink(cluster.process(2))
    cluster.relink(cluster.process(3))
    for link in cluster.links.values():
        link.clear()
    for _ in range(62):
        cluster.now_ns += SECOND // 2
        cluster.process(1).bootstrap.tick(cluster.now_ns, cluster.process(1).wall_ms)
    assert cluster.process(1).bootstrap.should_join
    cluster.process(1).bootstrap.rejoined(1, cluster.now_ns)
    assert cluster.process(1).bootstrap.recorded is None
    assert cluster.process(1).bootstrap.permit == ""


# --- on the wire and on disk


def test_messages_round_trip() -> None:
    state = only(formed())
    for message in (
        Propose("a" * 16, True, "p", "c", 1),
        Promise("a" * 16, 2**64 - 1, 2**61, False),
        Decline("a" * 16, "why"),
        Record(state),
        Recorded("a" * 16),
        Formed("a" * 16),
    ):
        assert decode_bootstrap(encode_bootstrap(message)) == message


def test_initial_state_round_trips_as_json() -> None:
    state = only(formed())
    assert msgspec.json.decode(msgspec.json.encode(state), type=InitialState) == state


@pytest.mark.parametrize("payload", [b"", b"\xc0", b"\x92\x01\xa1x", b"\x92\x63\xa1x"])
def test_malformed_message_is_refused(payload: bytes) -> None:
    with pytest.raises(msgspec.DecodeError):
        decode_bootstrap(payload)
