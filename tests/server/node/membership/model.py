"""A model cluster for the membership decisions, without Raft.

A configuration commits on the next tick if both majorities are alive. A joint configuration is followed by its final
one, and a live learner catches up after a fixed delay.
"""

from tests.server.node.clock.machines import S
from ticketing.common.units import MS
from ticketing.server.node.membership.actions import Action, Done, ProposeChange, SendAccepted, Transfer
from ticketing.server.node.membership.liveness import ClusterView, MemberView
from ticketing.server.node.membership.messages import JoinAccepted, JoinRequest, JoinResponse
from ticketing.server.node.membership.rejoin import AppliedReport
from ticketing.server.node.membership.replacement import Replacement
from ticketing.server.node.settings import NodeList, NodeSpec
from ticketing.server.node.state.members import MemberRecord, Members
from ticketing.server.raft.membership import leaving_joint, problem
from ticketing.server.raft.types import Configuration, ConfigurationChange, Member

TICK = 50 * MS
TIMEOUT = 800 * MS


def record(number: int, node_id: int, command_id: str = "") -> MemberRecord:
    name = f"node-{number}"
    return MemberRecord(
        name, node_id, node_id * 1000, f"{name}:5225", f"{name}:6225", f"{name}:7225", command_id
    )


def join_request(number: int, incarnation: int, command_id: str = "", host: str = "") -> JoinRequest:
    name = host or f"node-{number}"
    return JoinRequest(
        f"node-{number}",
        incarnation,
        f"{name}:5225",
        f"{name}:6225",
        f"{name}:7225",
        command_id,
        "kim",
        "moved",
    )


class Process:
    """One process as the leader sees it."""

    def __init__(self, member: Member) -> None:
        self.member = member
        self.alive = True
        self.linked = True
        self.heard_ns = 0
        self.answered_ns = 0
        self.match = 0
        self.given_up = False
        self.hangs = False
        """The process is linked but silent."""
        self.applies = True
        """Whether the process applies the entries that it receives."""
        self.report = AppliedReport()


class ModelCluster:
    """Nodes with one voter each, and the processes that ask to join."""

    def __init__(self, count: int = 3) -> None:
        voters = [record(n, n) for n in range(1, count + 1)]
        self.now = 10 * S
        self.nodes = NodeList(0, tuple(NodeSpec(r.place, r.client, r.peer, r.admin) for r in voters))
        self.members = Members(voters)
        self.configuration = Configuration(tuple(r.member for r in voters))
        self.configuration_index = 1
        self.committed = True
        self.commit_index = 100
        self.processes = {r.member: Process(r.member) for r in voters}
        for process in self.processes.values():
            process.match = 100
            process.heard_ns = self.now
        self.joining: list[JoinRequest] = []
        self.log: list[ProposeChange] = []
        self.actions: list[Action] = []
        self.responses: list[JoinResponse | JoinAccepted] = []
        self.accepted: dict[int, int] = {}
        self.removed: list[MemberRecord] = []
        self.leaving: tuple[Member, ...] = ()
        self.ready = True
        self.refuse_proposals = False
        self.catch_up = 300 * MS
        """How long a learner lags after it is accepted."""
        self._accepted_ns: dict[Member, int] = {}
        self.leader = voters[0].member
        self.make_leader(voters[0].member)
        for process in self.processes.values():
            process.answered_ns = self.now

    # --- the leader

    def make_leader(self, leader: Member) -> None:
        self.leader = leader
        self.since_ns = self.now
        for process in self.processes.values():
            process.heard_ns = max(process.heard_ns, self.now)
            process.answered_ns = 0
        self.replacement = Replacement("0123456789abcdef", 1 << 40, 500 * MS, TIMEOUT)

    def elect(self) -> bool:
        """Elect the first other live voter. Return False if there is no majority."""
        if not self.majority():
            return False
        voters = [m for m in self.configuration.voters if self.processes[m].alive and m != self.leader]
        if not voters:
            return False
        self.make_leader(voters[0])
        return True

    def majority(self) -> bool:
        halves = [self.configuration.voters, self.configuration.outgoing]
        alive = [sum(self.processes[m].alive for m in half) > len(half) // 2 for half in halves if half]
        return all(alive)

    def view(self) -> ClusterView:
        peers = {}
        for member in self.configuration.members():
            if member == self.leader:
                continue
            p = self.processes[member]
            peers[member] = MemberView(p.alive and p.linked, p.heard_ns, p.answered_ns, p.match, p.given_up)
        return ClusterView(
            self.leader,
            self.configuration,
            self.configuration_index,
            self.committed,
            self.ready,
            self.since_ns,
            self.commit_index,
            self.members,
            peers,
            self.nodes,
            self.leaving,
        )

    # --- time

    def tick(self) -> Action | None:
        """Run one tick and return the leader's action."""
        self.now += TICK
        self.commit_index += 1
        self._commit()
        self._follow()
        if self.now % S == 0:
            for request in self.joining:
                self.request(request)
        action = self.replacement.step(self.view(), self.now)
        if action is not None:
            self.execute(action)
        return action

    def run(self, seconds: float) -> list[Action]:
        before = len(self.actions)
        for _ in range(int(seconds * S) // TICK):
            self.tick()
        return self.actions[before:]

    def until(self, kind: type[Action], what: str = "", seconds: float = 20) -> Action:
        for _ in range(int(seconds * S) // TICK):
            action = self.tick()
            if isinstance(action, kind) and (not what or getattr(action, "what", "") == what):
                return action
        raise AssertionError(f"no {kind.__name__} {what} within {seconds} s: {self.actions}")

    def _commit(self) -> None:
        if self.committed or not self.majority():
            return
        self.committed = True
        change = ConfigurationChange(self.configuration)
        if self.log and self.log[-1].change.configuration == self.configuration:
            change = self.log[-1].change
        self.removed += self.members.apply(change)
        if self.configuration.joint:
            self._append(leaving_joint(self.configuration))

    def _append(self, configuration: Configuration) -> None:
        self.configuration = configuration
        self.configuration_index = self.commit_index + 1
        self.committed = False

    def _follow(self) -> None:
        for member in self.configuration.members():
            p = self.processes.setdefault(member, Process(member))
            if not p.alive or not p.linked or p.hangs or member == self.leader:
                continue
            p.heard_ns = p.answered_ns = self.now
            learner = member in self.configuration.learners
            accepted_ns = self._accepted_ns.get(member)
            if not learner or (accepted_ns is not None and self.now - accepted_ns >= self.catch_up):
                p.match = self.commit_index
            if not p.applies or not self.committed:
                continue
            report = p.report.due(
                self.now,
                member,
                self.leader,
                self.members,
                self.configuration_index,
                self.configuration_index,
            )
            if report is not None:
                self.replacement.applied(report.node_id, report.applied_index)

    def request(self, request: JoinRequest) -> JoinResponse | JoinAccepted:
        response = self.replacement.join_requested(request, self.view(), self.now)
        self.responses.append(response)
        if isinstance(response, JoinAccepted):
            self._accept(response)
        return response

    def _accept(self, accepted: JoinAccepted) -> None:
        if accepted.incarnation not in [request.incarnation for request in self.joining]:
            return
        member = Member(accepted.node_id, accepted.incarnation)
        self.accepted[accepted.incarnation] = accepted.node_id
        self._accepted_ns.setdefault(member, self.now)
        self.joining = [request for request in self.joining if request.incarnation != accepted.incarnation]

    def execute(self, action: Action) -> None:
        self.actions.append(action)
        match action:
            case ProposeChange():
                assert self.committed, "a change was proposed while another one was open"
                assert problem(self.configuration, action.change.configuration) is None, action
                if self.refuse_proposals:
                    return
                self.log.append(action)
                for member in action.change.configuration.members():
                    if member not in self.processes:
                        process = self.processes[member] = Process(member)
                        process.heard_ns = self.now
                        process.alive = member.incarnation in [
                            request.incarnation for request in self.joining
                        ]
                self._append(action.change.configuration)
            case SendAccepted():
                self._accept(action.message)
            case Transfer():
                self.make_leader(action.target)

    # --- faults

    def kill(self, number: int) -> Member:
        """Kill a node's voter."""
        member = self.voter(number)
        self.processes[member].alive = False
        return member

    def voter(self, number: int) -> Member:
        found = self.members.voter_of(f"node-{number}", self.configuration)
        assert found is not None
        return found.member

    @property
    def done(self) -> list[Done]:
        return [action for action in self.actions if isinstance(action, Done)]

    @property
    def proposed(self) -> list[str]:
        return [action.what for action in self.log]
