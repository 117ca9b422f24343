"""The invariant checks fail when their recorded observations are falsified."""

import msgspec
import pytest

from tests.sim.invariants.acknowledgements import Acknowledgements
from tests.sim.invariants.log_size import check_uncommitted
from tests.sim.invariants.observations import Domain
from tests.sim.scenario import Scenario
from tests.sim.world import S, Violation, World
from ticketing.server.raft.messages import VoteAnswer
from ticketing.server.raft.output import Output
from ticketing.server.raft.types import Configuration, EntryKind, Member

SEED = 5


def running() -> tuple[Scenario, Domain]:
    """Return a cluster with a tiny log that has applied a few entries."""
    scenario = Scenario(SEED)
    scenario.swarm.log_keep_bytes = 300
    scenario._settings = scenario._raft_settings()
    domains = scenario.invariants.domains
    while not domains or next(iter(domains.values())).applied < 20:
        assert scenario.world.now < 20 * S
        scenario.world.run(scenario.world.now + S // 10)
    (domain,) = domains.values()
    return scenario, domain


def run_on(scenario: Scenario) -> None:
    scenario.world.run(scenario.world.now + 3 * S)


def test_immediately_compacted_entries_are_compared() -> None:
    scenario, domain = running()
    for index in range(domain.highest + 1, domain.highest + 4):
        domain.decided[index] = (99, (0, b"another"))
    with pytest.raises(Violation, match="state machine safety"):
        run_on(scenario)


def test_fencing_token_must_rise() -> None:
    scenario, domain = running()
    domain.highest_token += 1_000
    with pytest.raises(Violation, match="tokens rise"):
        run_on(scenario)


def test_domain_below_an_earlier_one_may_form_but_not_have_a_leader() -> None:
    scenario = Scenario(SEED)
    scenario.invariants.domains["with higher tokens"] = Domain(1 << 62, 0)
    with pytest.raises(Violation, match=r"tokens rise: \S+ leads"):
        run_on(scenario)


def test_log_bases_must_agree() -> None:
    scenario, domain = running()
    known = domain.bases[max(domain.bases)]
    for index in range(domain.applied + 1, domain.applied + 200):
        domain.bases[index] = Configuration(known.voters, learners=known.voters)
    with pytest.raises(Violation, match="log matching"):
        run_on(scenario)


def test_two_votes_in_one_iteration_are_detected() -> None:
    scenario, _domain = running()
    machine = scenario.machines["node-1"]
    assert machine.process is not None
    raft = machine.process.node.raft
    assert raft is not None
    answers, output = Acknowledgements(), Output()
    output.messages = [(Member(7, 7), VoteAnswer(9, True)), (Member(7, 7), VoteAnswer(9, True))]
    answers.before_output("node-1", raft, output)
    output.messages = [(Member(7, 7), VoteAnswer(10, True)), (Member(8, 8), VoteAnswer(10, True))]
    with pytest.raises(Violation, match="one vote a term"):
        answers.before_output("node-1", raft, output)


@pytest.mark.parametrize(
    ("event", "reason"),
    [("bad snapshot", "a slice outside a snapshot"), ("peer link refused", "rolled_back")],
)
def test_peer_alarms_fail_the_run(event: str, reason: str) -> None:
    scenario, _domain = running()
    process = scenario.machines["node-1"].process
    assert process is not None
    process.shell.log("warning", "peer link refused", reason="changed")
    with pytest.raises(Violation, match="no false peer alarm"):
        process.shell.log("warning", event, reason=reason)


def test_endless_run_is_detected(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("tests.sim.world.EVENTS_MAX", 1_000)
    world = World(0)

    def again() -> None:
        world.after(0, again)

    again()
    with pytest.raises(Violation, match="bounded run"):
        world.run(S)


def test_uncommitted_bytes_are_bounded() -> None:
    scenario, _domain = running()
    process = scenario.machines["node-1"].process
    assert process is not None
    raft = process.node.raft
    assert raft is not None
    check_uncommitted("node-1", raft)
    replica = raft._replica
    replica.settings = msgspec.structs.replace(replica.settings, uncommitted_bytes_max=1_000)
    for number in range(4):
        replica.append_own(EntryKind.EMPTY, b"", 0, None)
        check_uncommitted("node-1", raft)
        replica.append_own(EntryKind.COMMANDS, bytes(number), 0, None)
    replica.append_own(EntryKind.COMMANDS, bytes(300), 0, None)
    with pytest.raises(Violation, match="bounded log"):
        check_uncommitted("node-1", raft)
    with pytest.raises(Violation, match="bounded log"):
        check_uncommitted("node-1", raft, shared=raft.commit_index + 1)
    check_uncommitted("node-1", raft, shared=raft.last_index - 1)


def test_very_late_timestamp_is_detected() -> None:
    _scenario, domain = running()
    domain.note_late("node-1", "an entry", domain.late_ns + 7 * S, 0)
    domain.note_late("node-2", "what it was sent by node-1", domain.late_ns + 10 * S, 4 * S)
    with pytest.raises(Violation, match="no timestamp long after its grant"):
        domain.note_late("node-3", "another entry", domain.late_ns + 10 * S, 0)
