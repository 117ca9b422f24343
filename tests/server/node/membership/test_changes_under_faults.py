"""The verdict holds at every step of a move and of a resize, and neither change lowers it through a cut link."""

import random
from itertools import combinations

import pytest

from tests.server.node.fake_shell import OWNER
from tests.server.node.membership.hosts import (
    command,
    formed,
    in_use,
    install,
    plan_growth,
    running,
    spec_at,
    votes,
)
from ticketing.common.units import MS, SECOND
from ticketing.protocol import frames
from ticketing.server.node.membership.voter_faults import LASTING_NS
from ticketing.server.node.peers.framing import PeerKind
from ticketing.server.node.settings import NodeList

HOSTS = {"move": "abcn", "move among five": "abcden", "grow": "abcde", "shrink": "abcde"}
"""Node a leads. A move takes b to the host n, and a resize adds or removes d and e."""
STEPS = ("learner proposed", "learner committed", "joint proposed", "final proposed", "final committed")


class Change:
    def __init__(self, kind, cuts=(), dead=""):
        self.kind, self.cuts = kind, [set(each) for each in cuts]
        self.cluster = cluster = formed(3 if kind in ("move", "grow") else 5)
        self.world, self.leader = cluster.world, cluster.leader
        self.hosts = {}
        self._wire(cluster.machines)
        assert self.leader is self.hosts["a"]
        for name in dead:
            self.hosts[name].kill()
        self.world.run(LASTING_NS + SECOND)
        self.before, self._voters = self.redundancy(), self.leader.up.raft.configuration.voters

    def _wire(self, machines):
        """Cut by host, because both hosts of a move have the same node name."""
        for machine in machines:
            self.hosts[machine.spec.peer[0]] = machine

            def send(link, frame, send=machine.send):
                if link.other and {end.machine.spec.peer[0] for end in (link, link.other)} not in self.cuts:
                    send(link, frame)

            machine.send = send

    def begin(self):
        cluster, added = self.cluster, []
        if self.kind == "shrink":
            command(cluster, "resize", (), ["d", "e"], generation=1)
        elif self.kind == "grow":
            added = plan_growth(cluster)
        else:
            specs = (spec_at("b", "n", 1) if each.name == "b" else each for each in in_use(self.leader).nodes)
            command(cluster, "replace", "b", command_id="move")
            added = [install(cluster, "b", NodeList(0, tuple(specs)), "move")]
        self._wire(added)
        for machine in added:
            machine.start()
        return self

    def reaches(self, step, within_ns=5 * SECOND):
        raft, end_ns = self.leader.up.raft, self.world.now_ns + within_ns

        def reached():
            configuration = raft.configuration if step.endswith("proposed") else raft.committed_configuration
            changed = configuration.voters != self._voters
            if step.startswith("final"):
                return changed and not configuration.joint
            return changed or (step.startswith("learner") and bool(configuration.learners))

        self.world.until(lambda: reached() or self.world.now_ns > end_ns)
        return reached()

    def redundancy(self):
        return self.cluster.leader.up.status().raft.redundancy

    def why(self):
        members = self.cluster.leader.up.reports.members()
        return (members["resize"] or members["changes"][0])["why"]

    def grants(self):
        for attempt in range(30):
            self.world.run(500 * MS)
            for leader in self.cluster.serving():
                client = self.cluster.connect(leader)
                client.send(frames.encode_q(0, 1, OWNER + attempt, b"k%d" % attempt))
                self.world.run(50 * MS)
                if client.replies_with(frames.GRANTED_WAITED):
                    return True
        return False


@pytest.mark.costly
@pytest.mark.parametrize(
    ("kind", "cuts", "link"),
    [
        ("move", ["nc"], "b and c"),
        ("grow", ["db", "dc", "eb", "ec"], "c and e"),  # The order of joining chooses between d and e.
        ("shrink", ["bc"], "b and c"),
    ],
)
def test_change_names_a_cut_link_and_waits_for_its_repair(kind, cuts, link):
    change = Change(kind, cuts).begin()
    assert not change.reaches("joint proposed", 15 * SECOND)
    assert f"restore the link between the peer ports of {link}" in change.why()
    assert change.redundancy() == change.before
    change.cuts.clear()
    assert change.reaches("final committed", 10 * SECOND)


@pytest.mark.costly
def test_the_reason_names_the_link_and_its_repair():
    change = Change("move", ["nc"]).begin()
    assert not change.reaches("joint proposed")
    assert change.why() == (
        "the change would lower the redundancy, because b and c cannot reach each other;"
        " restore the link between the peer ports of b and c"
    )


@pytest.mark.costly
def test_waiting_move_outlasts_its_leader_and_can_be_cancelled():
    change = Change("move among five", ["nc", "nd"]).begin()
    assert not change.reaches("joint proposed")
    change.leader.call(lambda: change.leader.up.transfer("e"))
    assert not change.reaches("joint proposed")
    assert change.cluster.leader is change.hosts["e"]
    command(change.cluster, "undo", "b", command_id="move")
    change.world.until(lambda: change.hosts["n"].stopped)
    assert votes(change.hosts["b"])


def test_waiting_move_goes_ahead_when_the_old_node_dies():
    change = Change("move", ["nc"]).begin()
    assert not change.reaches("joint proposed")
    change.hosts["b"].kill()
    assert change.reaches("final committed", SECOND)


@pytest.mark.costly(quick=2)
@pytest.mark.parametrize(
    ("kind", "cuts", "dead"),
    [
        *((kind, [], "") for kind in HOSTS),
        ("move", ["nc"], "b"),
        ("move", ["nb"], ""),
        ("move", ["bc"], ""),
        ("move", ["bc", "nc"], ""),
        ("grow", ["de"], ""),
        ("shrink", ["bd"], ""),
    ],
)
def test_change_that_costs_no_redundancy_does_not_wait(kind, cuts, dead):
    change = Change(kind, cuts, dead).begin()
    for step in STEPS:
        assert change.reaches(step, 1_500 * MS)
        assert change.redundancy() >= min(change.before, 1)


def check_promise(kind, step, cuts, dead, deaf, losses):
    """At a step, let some hosts miss the leader's next entries, and lose as many as the verdict allows."""
    change = Change(kind, cuts, dead).begin()
    previous = STEPS[STEPS.index(step) - 1]
    change.reaches(previous if step.startswith("final") else step)
    for name in deaf:
        change.hosts[name].drops = lambda sender, kind, _: sender == "a" and kind == PeerKind.RAFT
    change.reaches(step, 20 * MS)
    promised = change.redundancy()
    for machine in [change.hosts[name] for name in losses if change.hosts[name].node][:promised]:
        machine.kill()
    change.world.run(5 * MS)
    for machine in running(change.cluster):
        machine.drops = lambda *_: False
    assert change.grants(), f"it could lose {promised} of {losses}: {cuts=} {dead=} {deaf=}"
    return promised


@pytest.mark.costly(quick=2)
@pytest.mark.parametrize(
    ("kind", "step", "cuts", "dead", "deaf", "losses", "promised"),
    [
        ("move", "joint proposed", ["bn"], "", "c", "a", 1),  # Only c can win, and it lacks the change.
        ("move", "joint proposed", ["bc"], "", "bcn", "a", 0),  # The change would be lost with the leader.
        ("move", "final proposed", [], "b", "", "a", 0),  # The others may still need the old majority.
        ("move", "final committed", [], "b", "", "a", 1),
    ],
)
def test_verdict_in_an_open_change(kind, step, cuts, dead, deaf, losses, promised):
    assert check_promise(kind, step, cuts, dead, deaf, losses) == promised


def test_new_host_fetches_its_promotion_if_only_it_can_win():
    change = Change("move", ["bc"]).begin()
    assert change.reaches("joint proposed")
    change.hosts["n"].drops = lambda sender, *_: sender == "a"
    change.leader.kill()
    assert change.grants()


def check_seed(kind, step, seed):
    rng, others = random.Random(f"{kind} {step} {seed}"), HOSTS[kind][1:]
    cuts = rng.sample(list(combinations(others, 2)), rng.randrange(len(others)))
    dead = "b" if kind.startswith("move") and rng.random() < 0.3 else ""
    deaf = rng.sample(others, rng.choice((0, 1, 1, 2, len(others))))
    losses = rng.sample(others, len(others))
    losses.insert(rng.choice((0, 0, 0, 2)), "a")
    check_promise(kind, step, cuts, dead, deaf, losses)


@pytest.mark.costly(quick=1)
@pytest.mark.parametrize(
    "seeds", [range(1), pytest.param(range(1, 4), marks=pytest.mark.exhaustive)], ids=str
)
@pytest.mark.parametrize("step", STEPS)
@pytest.mark.parametrize("kind", HOSTS)
def test_verdict_holds_at_every_step(kind, step, seeds):
    for seed in seeds:
        check_seed(kind, step, seed)
