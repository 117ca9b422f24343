"""A model cluster for the bootstrap protocol, with disks, links, clocks and invariant checks.

There is no Raft. A domain has a leader if a majority of its processes are linked and one knows that it has formed.
Links deliver in order, and a cut loses the frames in flight.
"""

from collections import deque
from random import Random

from ticketing.common.units import MS, SECOND
from ticketing.server.node import incarnation as features
from ticketing.server.node.bootstrap.messages import BootstrapMessage, decode_bootstrap, encode_bootstrap
from ticketing.server.node.bootstrap.participant import Bootstrap
from ticketing.server.node.bootstrap.state import BootstrapOutput
from ticketing.server.node.peers.handshake import LinkIdentity, LinkPeer
from ticketing.server.node.peers.rollback_detection import ReportedState
from ticketing.server.node.settings import NodeSettings, NodeSpec
from ticketing.server.node.state.initial import InitialState

START_WALL_MS = 1_800_000_000_000
"""January 2027."""
LEASE_MAX_NS = 250 * SECOND


class Machine:
    """A node's host and disk, which outlive its processes."""

    def __init__(self, name: str, permit: str, made_ms: int) -> None:
        self.name = name
        self.permit = permit
        self.made_ms = made_ms
        self.cluster = "digest"
        self.delta_ns = 500 * MS
        self.wall_offset_ms = 0
        self.record: InitialState | None = None
        self.history: list[InitialState] = []
        self.process: Process | None = None


class Process:
    """One process: a `Bootstrap` and its host."""

    def __init__(self, cluster: BootstrapCluster, machine: Machine, incarnation: int) -> None:
        self.cluster = cluster
        self.machine = machine
        self.incarnation = incarnation
        self.joined = ""
        self.to_store: deque[InitialState] = deque()
        self.notes: list[str] = []
        record = machine.record
        self.bootstrap = Bootstrap(
            NodeSettings(
                place=machine.name,
                places=cluster.places,
                cluster=machine.cluster,
                permit=machine.permit,
                permit_made_ms=machine.made_ms,
                earlier_first_token=record.first_token if record is not None else 0,
                earlier_domain=record.domain_id if record is not None else "",
                delta_ns=machine.delta_ns,
            ),
            incarnation,
            self,
            cluster.now_ns,
        )

    # --- BootstrapHost

    def random_bytes(self, count: int) -> bytes:
        return self.cluster.rng.randbytes(count)

    def clock_within(self, place: str) -> bool | None:
        if frozenset((self.machine.name, place)) in self.cluster.clocks_unknown:
            return None
        other = self.cluster.machines[place]
        return abs(self.machine.wall_offset_ms - other.wall_offset_ms) <= 500

    def clock_approved(self) -> bool:
        return True

    def active_ns(self) -> int:
        return 0

    def state_doubt(self) -> str:
        return ""

    def lease_bound(self) -> None:
        return None

    def retired(self) -> bool:
        return False

    def joining(self) -> bool:
        return False

    def token_mark(self) -> int:
        return 0

    def leader_alive(self) -> bool:
        return self.cluster.has_leader(self)

    def resuming(self) -> bool:
        return False

    def domain(self) -> str:
        return self.joined

    # ---

    @property
    def wall_ms(self) -> int:
        return START_WALL_MS + self.cluster.now_ns // MS + self.machine.wall_offset_ms

    @property
    def acts_in(self) -> str:
        """The domain that this process votes in."""
        recorded = self.bootstrap.recorded
        if self.joined or recorded is None or self.to_store:
            return self.joined
        return recorded.domain_id

    def peer(self) -> LinkPeer:
        facts = LinkIdentity(
            self.machine.name,
            0,
            self.incarnation,
            self.joined,
            self.machine.cluster,
            self.bootstrap.permit,
            "1",
        )
        return LinkPeer(facts=facts, purpose="peer", format=1, reported_state=ReportedState())

    def execute(self) -> None:
        """Execute the protocol's output."""
        output: BootstrapOutput = self.bootstrap.take_output()
        self.notes += output.notes
        before = self.joined
        if output.store is not None:
            assert not self.to_store, "one record at a time"
            self.joined = ""
            self.to_store.append(output.store)
        for incarnation, message in output.messages:
            self.cluster.send(self, incarnation, message)
        if output.formed is not None:
            self.cluster.check_formed(output.formed)
            self.joined = output.formed.domain_id
        if self.joined != before:
            self.cluster.relink(self)

    def finish_store(self) -> None:
        state = self.to_store.popleft()
        self.machine.record = state
        self.machine.history.append(state)
        self.bootstrap.stored(self.cluster.now_ns)
        self.execute()


class BootstrapCluster:
    def __init__(
        self, count: int, rng: Random | None = None, *, permit: str = "permit", age_s: int = 60
    ) -> None:
        self.rng = rng or Random(1)
        self.now_ns = 1000 * SECOND
        self.places = tuple(
            NodeSpec(f"node-{number}", f"h{number}:5225", f"h{number}:6225", f"h{number}:7225")
            for number in range(1, count + 1)
        )
        made_ms = START_WALL_MS + self.now_ns // MS - age_s * 1000
        self.machines = {place.name: Machine(place.name, permit, made_ms) for place in self.places}
        self.links: dict[tuple[str, str], deque[tuple[int, bytes]]] = {}
        """The frames in flight, by sender and receiver."""
        self.clocks_unknown: set[frozenset[str]] = set()
        self.incarnations = 0
        self.formed: dict[str, InitialState] = {}
        self.formed_ns: dict[str, int] = {}
        self.served_ns: dict[str, int] = {}
        self.first_asked = False
        self.rejoins: list[str] = []
        """The domain of each rejoin."""

    @property
    def majority(self) -> int:
        return len(self.places) // 2 + 1

    def processes(self) -> list[Process]:
        return [machine.process for machine in self.machines.values() if machine.process is not None]

    def process(self, number: int) -> Process:
        process = self.machines[f"node-{number}"].process
        assert process is not None
        return process

    # --- processes and links

    def start(self, *names: str) -> None:
        for name in names or list(self.machines):
            machine = self.machines[name]
            assert machine.process is None
            self.incarnations += 1 << features.CURRENT
            machine.process = Process(self, machine, self.incarnations)
            machine.process.execute()

    def kill(self, name: str) -> None:
        for other in self.machines:
            self.cut(name, other)
        self.machines[name].process = None

    def connect(self, left: str, right: str) -> None:
        near, far = self.machines[left].process, self.machines[right].process
        if near is None or far is None or left == right or (left, right) in self.links:
            return
        self.links[left, right] = deque()
        self.links[right, left] = deque()
        near.bootstrap.peer_up(far.peer(), self.now_ns)
        far.bootstrap.peer_up(near.peer(), self.now_ns)
        near.execute()
        far.execute()

    def cut(self, left: str, right: str) -> None:
        if self.links.pop((left, right), None) is None:
            return
        del self.links[right, left]
        near, far = self.machines[left].process, self.machines[right].process
        assert near is not None
        assert far is not None
        near.bootstrap.peer_down(far.peer(), self.now_ns)
        far.bootstrap.peer_down(near.peer(), self.now_ns)
        near.execute()
        far.execute()

    def connect_all(self) -> None:
        for left in self.machines:
            for right in self.machines:
                self.connect(left, right)

    def relink(self, process: Process) -> None:
        """Redial after a change of membership, losing the frames in flight."""
        name = process.machine.name
        linked = [other for other in self.machines if (name, other) in self.links]
        for other in linked:
            self.cut(name, other)
        for other in linked:
            self.connect(name, other)

    # --- messages, disk, time

    def send(self, sender: Process, incarnation: int, message: BootstrapMessage) -> None:
        for name, machine in self.machines.items():
            if machine.process is not None and machine.process.incarnation == incarnation:
                link = self.links.get((sender.machine.name, name))
                if link is not None:
                    link.append((sender.incarnation, encode_bootstrap(message)))

    def deliver(self, sender: str, receiver: str) -> None:
        _, payload = self.links[sender, receiver].popleft()
        source, target = self.machines[sender].process, self.machines[receiver].process
        assert source is not None
        assert target is not None
        target.bootstrap.receive(source.peer(), decode_bootstrap(payload), self.now_ns, target.wall_ms)
        target.execute()

    def busy_links(self) -> list[tuple[str, str]]:
        return [pair for pair, link in self.links.items() if link]

    def storing(self) -> list[Process]:
        return [process for process in self.processes() if process.to_store]

    def settle(self) -> None:
        """Deliver and store until idle. This ends, because messages repeat only when time passes."""
        for _ in range(10_000):
            pairs, storing = self.busy_links(), self.storing()
            if not pairs and not storing:
                return
            if pairs:
                self.deliver(*pairs[0])
            else:
                storing[0].finish_store()
        raise AssertionError("the messages never stop")

    def tick(self, step_ns: int = SECOND // 2) -> None:
        self.now_ns += step_ns
        for process in self.processes():
            process.bootstrap.tick(self.now_ns, process.wall_ms)
            process.execute()
        self.check()

    def run(self, seconds: float) -> None:
        end_ns = self.now_ns + int(seconds * SECOND)
        while self.now_ns < end_ns:
            self.tick()
            self.settle()
            self.check()

    def raft_message(self, sender: str, receiver: str) -> None:
        """Deliver a Raft message, which tells the receiver that the sender's domain exists."""
        source, target = self.machines[sender].process, self.machines[receiver].process
        if source is None or target is None or not source.joined or (sender, receiver) not in self.links:
            return
        target.bootstrap.domain_heard(source.joined, self.now_ns)
        target.execute()

    # --- leadership

    def has_leader(self, process: Process) -> bool:
        """Return whether the process is linked to a majority of a formed domain."""
        domain = process.acts_in
        if not domain:
            return False
        name = process.machine.name
        group = [
            other
            for other in self.processes()
            if other is process or ((name, other.machine.name) in self.links and other.acts_in == domain)
        ]
        return len(group) >= self.majority and any(member.joined == domain for member in group)

    def leading_domains(self) -> list[str]:
        return list(
            dict.fromkeys(process.acts_in for process in self.processes() if self.has_leader(process))
        )

    def admit(self, name: str) -> bool:
        """Let a running domain accept a process that wants to join."""
        process = self.machines[name].process
        if process is None or not process.bootstrap.should_join:
            return False
        for other in self.processes():
            linked = (name, other.machine.name) in self.links
            if linked and other.joined and other.joined != process.acts_in and self.has_leader(other):
                self.rejoins.append(other.joined)
                process.joined = other.joined
                process.bootstrap.rejoined(self.formed[other.joined].first_token, self.now_ns)
                process.execute()
                self.relink(process)
                return True
        return False

    # --- invariants

    def check_formed(self, state: InitialState) -> None:
        """Check that every node has a formed domain on disk, and that its id has only one initial state."""
        for member in state.members:
            assert state in self.machines[member.place].history, (member, state)
        if state.domain_id not in self.formed:
            for earlier in self.formed.values():
                assert state.first_token > earlier.first_token
            self.formed[state.domain_id] = state
            self.formed_ns[state.domain_id] = self.now_ns
        assert self.formed[state.domain_id] == state

    def check(self) -> None:
        """Check that one domain leads at a time, and that it grants only after all earlier leases have expired."""
        leading = self.leading_domains()
        assert len(leading) <= 1, leading
        for domain in leading:
            quarantine_ns = self.formed[domain].quarantine_s * SECOND
            if self.now_ns < self.formed_ns[domain] + quarantine_ns:
                continue
            self.served_ns[domain] = self.now_ns
            for other, last_ns in self.served_ns.items():
                assert other == domain or self.first_asked or self.now_ns - last_ns >= LEASE_MAX_NS
