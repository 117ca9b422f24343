"""The progress that a healed cluster must make."""

from tests.sim.history import Request
from tests.sim.swarm import RHO_PPB
from tests.sim.world import MS, S, Violation
lazy from tests.sim.clients.client import Client
lazy from tests.sim.scenario import Scenario

ANSWER_WITHIN_NS = 10 * S
REJOINED_WITHIN_NS = 15 * S
"""The time from a process's start until it is a voter, including its wait behind others."""
MOVED_WITHIN_NS = 25 * S
"""The same for an operator's replacement, which may need a leadership transfer."""
SETTLED_WITHIN_NS = MOVED_WITHIN_NS + S
"""The time from a serving leader until every requirement is met."""
SESSION_WITHIN_NS = 15 * S
"""Extra time for a client to give up on a silent node and try another."""
HEALED_MIN_NS = 5 * S
HEALED_MIN_SHORT_NS = 500 * MS
RATES_REMEMBERED_NS = 61 * S
"""The lifetime of a clock rate sample."""
RATES_FORGOTTEN_NS = 65 * S
"""By then the gate reflects only samples taken after healing."""


class Progress:
    """Requires a session for every client, a response to every request, a vote for every process, and grants."""

    def __init__(self, scenario: Scenario) -> None:
        self._scenario = scenario
        self._world = scenario.world
        self._swarm = scenario.swarm
        self._clients = scenario.clients
        self._machines = scenario.machines
        self._outrun_ns = 0
        """When the log last outran a slow snapshot."""

    def member_outrun(self) -> None:
        """Let the wait for a vote begin again, if a slow snapshot left a member behind the retained log.

        The simulator keeps so little log that such a learner may never catch up, and it goes first at each restart.
        """
        if self._swarm.snapshot_ns:
            self._outrun_ns = self._world.now

    def require(self) -> None:
        """Wait for all requirements. Raises `Violation` on a timeout."""
        world = self._world
        if not self.leader_serves():
            leader = self._scenario.leader()
            raise Violation(
                "progress", f"no leader serves in time; {leader.name if leader else 'nobody'} leads"
            )
        began = world.now
        # Each node may have to wait for all other snapshots.
        snapshots_ns = len(self._machines) * self._swarm.snapshot_ns
        world.run(began + (HEALED_MIN_NS if self._swarm.long else HEALED_MIN_SHORT_NS))
        self._scenario.until(self._settled, SETTLED_WITHIN_NS + snapshots_ns)
        self._require_sessions()
        self._require_responses(world.now - ANSWER_WITHIN_NS)
        waits = self._overdue_voter(REJOINED_WITHIN_NS + snapshots_ns, MOVED_WITHIN_NS + snapshots_ns)
        if waits:
            raise Violation("rejoin", waits)
        if self._swarm.tiny:
            return  # Other clients' locks may fill such low limits.
        if not self._rates_were_even():
            # The gate may stay closed until the old rate samples expire.
            if not self._swarm.long_healing:
                return
            self._scenario.until(lambda: bool(self._scenario.healthy_client.grants), RATES_FORGOTTEN_NS)
        if not self._scenario.healthy_client.grants:
            raise Violation("progress", "nothing was granted after the healing")
        self._require_calls_finish()

    def _require_calls_finish(self) -> None:
        """New calls keep arriving, so this detects starvation as well as deadlock."""
        calls = [attempt.call for client in self._scenario.lock_clients for attempt in client.pending]
        self._scenario.until(lambda: all(call.outcome for call in calls), SETTLED_WITHIN_NS)
        for call in calls:
            if not call.outcome:
                raise Violation("no set or permit starves", f"{call}")

    def leader_serves(self) -> bool:
        """Return whether a healed leader serves with a live majority."""
        leader = self._scenario.leader()
        serves = leader is not None and leader.node.lead is not None and leader.node.lead.serving
        # The last leader of a lost domain may not have noticed yet.
        return serves and self._scenario.majority_alive()

    def _settled(self) -> bool:
        return (
            self.leader_serves()
            and not self._overdue_voter(0, 0)
            and bool(self._scenario.healthy_client.grants or self._swarm.tiny or not self._rates_were_even())
            and not any(self._without_session(client) for client in self._clients)
            and not any(self._unanswered(client, self._world.now - S) for client in self._clients)
        )

    def _rates_were_even(self) -> bool:
        """Return whether all elapsed clocks stayed within rho of each other for a sample's lifetime."""
        since = self._world.now - RATES_REMEMBERED_NS
        rates = [rate for machine in self._machines.values() for rate in machine.clock.rates_since(since)]
        return max(rates) - min(rates) <= RHO_PPB

    def _without_session(self, client: Client) -> bool:
        # A tiny session limit may be exhausted.
        return client.alive and not client.ready and not self._swarm.tiny

    def _require_sessions(self) -> None:
        for client in self._clients:
            self._scenario.until(lambda client=client: not self._without_session(client), SESSION_WITHIN_NS)  # type: ignore[misc]
            if self._without_session(client):
                raise Violation("progress", f"{client.name} cannot open a session")

    def _unanswered(self, client: Client, before: int) -> Request | None:
        """Return a client's overdue request, unless its node is unhealed."""
        if client.machine is not None and self._scenario.unhealed.out(client.machine):
            return None
        return client.unanswered(before)

    def _require_responses(self, before: int) -> None:
        for client in self._clients:
            request = self._unanswered(client, before)
            if request is not None:
                raise Violation("no waiter starves", f"{client.name}: {request!r}")

    def _overdue_voter(self, within_ns: int, moved_within_ns: int) -> str:
        """Describe a process that should be a voter by now, or return ""."""
        leader = self._scenario.leader()
        raft, state = (leader.node.raft, leader.node.state) if leader is not None else (None, None)
        if raft is None or state is None:
            return "no leader after healing"
        voters = raft.configuration.voters
        filled = {
            self._machines[p.machine].spec.name for p in self._scenario.running() if p.node.member in voters
        }
        for process in self._scenario.running():
            machine = self._machines[process.machine]
            age_ns = self._world.now - max(process.born_ns, self._outrun_ns)
            command = machine.command
            may_move = command and command not in state.members.used and command not in state.members.undone
            if process.node.member in voters or (machine.spec.name in filled and not may_move):
                continue
            if self._scenario.unhealed.is_faulty(machine.name):
                continue
            if age_ns >= (moved_within_ns if may_move else within_ns):
                return f"{process.name} ({process.node.member}) is not a voter yet: {raft.configuration}"
        return f"an open change: {raft.configuration}" if raft.configuration.joint else ""
