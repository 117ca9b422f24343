"""Whole nodes in memory, with one virtual clock, fixed latencies and scripted faults.

Tests use this to state a scenario exactly. The simulator in `tests/sim` searches for scenarios at random.
"""

import itertools
from collections import deque
from collections.abc import Callable
from heapq import heappop, heappush
from random import Random

import msgspec

from tests.server.node.inspected import InspectedNode
from tests.server.node.stored_bound import belongs_to, cover_of
from ticketing.common.units import MS, SECOND
from ticketing.protocol import frames
from ticketing.protocol.decoder import Reply, ReplyDecoder
from ticketing.protocol.handshake import ClientHandshake
from ticketing.protocol.releases import FINISHED
from ticketing.server.node.session import ClientSession
from ticketing.server.node.settings import NODES, NodeLimits, NodeList, NodeSettings, NodeSpec
from ticketing.server.node.shell import Link
from ticketing.server.node.snapshots import saved_state
from ticketing.server.node.state_files import CONTROLS, REVOKED, ControlsDocument, LeaseBound, RevokedFile
from ticketing.server.raft.types import RaftSettings

LATENCY_NS = 1 * MS
START_WALL_NS = 1_800_000_000 * SECOND
"""January 2027."""
KIND_AT = 4
"""The offset of the kind byte in a peer frame."""
OWNER = 1 << 63


class World:
    """Virtual time and its event queue."""

    def __init__(self) -> None:
        self.now_ns = 1_000 * SECOND
        self.machines: dict[str, Machine] = {}
        """The listener at each peer address."""
        self._events: list[tuple[int, int, Callable[[], None]]] = []
        self._count = itertools.count()

    def at(self, when_ns: int, callback: Callable[[], None]) -> None:
        heappush(self._events, (max(when_ns, self.now_ns), next(self._count), callback))

    def after(self, wait_ns: int, callback: Callable[[], None]) -> None:
        self.at(self.now_ns + wait_ns, callback)

    def run(self, for_ns: int) -> None:
        end_ns = self.now_ns + for_ns
        while self._events and self._events[0][0] <= end_ns:
            when_ns, _, callback = heappop(self._events)
            self.now_ns = when_ns
            callback()
        self.now_ns = end_ns

    def until(self, condition: Callable[[], object], within_ns: int = 30 * SECOND) -> None:
        """Run until the condition holds. Fail if that takes too long."""
        end_ns = self.now_ns + within_ns
        while not condition():
            assert self._events, "no events are left"
            assert self._events[0][0] <= end_ns, "timed out"
            when_ns, _, callback = heappop(self._events)
            self.now_ns = when_ns
            callback()


class FakeLink(Link):
    """One end of a connection between two nodes."""

    __slots__ = ("machine", "open", "other", "waiting_bytes")

    def __init__(self, machine: Machine, address: str, *, inbound: bool, purpose: str) -> None:
        super().__init__(address, inbound=inbound, purpose=purpose)
        self.machine = machine
        self.other: FakeLink | None = None
        self.open = True
        self.waiting_bytes = 0


class Machine:
    """A host with a disk and at most one node process, for which it is the `Shell`."""

    def __init__(self, world: World, settings: NodeSettings, number: int) -> None:
        self.world = world
        self.settings = settings
        self.spec = next(place for place in settings.places if place.name == settings.place)
        self.rng = Random(number)
        self.disk: dict[str, bytes] = {}
        self.lease_bound: tuple[LeaseBound, int | None, bytes | None] | None = None
        """The stored bound, its write time if it is final, and the domain record that it belongs to."""
        self.saved: list[bytes] | None = None
        """The parts of the saved state."""
        self.rebooted = False
        """The next process must not assume that it reads the same elapsed clock."""
        self.not_resumed = ""
        self._save = None
        self.disk_fails = False
        self._writes: deque[tuple[Callable[[], object], Callable[[], None]]] = deque()
        self.wall_offset_ns = 0
        self.paused = False
        self.cut = False
        """The machine is partitioned. Its connections stay open."""
        self.drops: Callable[[str, int, bytes], bool] = lambda place, kind, payload: False
        """Decides whether to drop an inbound frame, given the sender's name, the kind and the payload."""
        self.delay_ns = 0
        """Added to the latency of each frame that it sends to a peer. Lowering it would reorder frames."""
        self.delays_to_ns: dict[object, int] = {}
        """The same, for the frames to single machines."""
        self.stores_after_ns = MS
        self.lines: list[tuple[str, str, dict[str, object]]] = []
        """The level, event and fields of each log line."""
        self.stopped: tuple[int, str] | None = None
        self.links: dict[FakeLink, None] = {}
        self.clients: dict[ClientSession, Client] = {}
        self._opening: Client | None = None
        self._inbox: list[Callable[[], object]] = []
        self._waking = False
        self._flush = False
        self._timer = 0
        self.node: InspectedNode | None = None

    # --- process control

    def start(self) -> InspectedNode:
        """Start a new process from the state on disk."""
        assert self.node is None
        self.settings = self.read_state()
        self._writes = deque()
        self.stopped = None
        self.paused = False
        self._flush = False
        self.node = node = InspectedNode(self.settings, self, self._take_saved())
        self.world.machines[self.spec.peer] = self
        self.call(node.start)
        return node

    def _take_saved(self):
        parts, self.saved, self._save = self.saved, None, None
        try:
            return parts and saved_state.load(parts, self.settings, self, same_boot=not self.rebooted)
        except saved_state.CannotResumeError as error:
            self.not_resumed = str(error)
            return None

    def read_state(self) -> NodeSettings:
        """Return the settings with what is on the disk."""
        found: dict[str, object] = {"lease_bound": None, "stored_revoked": ()}
        if "record.json" in self.disk:
            floor = msgspec.json.decode(self.disk.get("floor.json", b"{}"))
            found["earlier_domain"] = msgspec.json.decode(self.disk["record.json"])["domain"]
            found["earlier_first_token"] = int(floor.get("first_token", 0))
            found["earlier_formed_token"] = int(floor.get("formed", 0))
            found["token_mark"] = int(floor.get("mark", 0))
        if NODES in self.disk:
            found["stored_nodes"] = msgspec.json.decode(self.disk[NODES], type=NodeList)
        if CONTROLS in self.disk:
            found["stored_controls"] = msgspec.json.decode(self.disk[CONTROLS], type=ControlsDocument)
        if REVOKED in self.disk:
            found["stored_revoked"] = msgspec.json.decode(self.disk[REVOKED], type=RevokedFile).fingerprints
        bound, written_ns, record = self.lease_bound or (None, None, None)
        found["stored_cover"] = cover_of(bound, record, self.disk.get("record.json"), final=bool(written_ns))
        if bound is not None and belongs_to(bound, record, self.disk.get("record.json")):
            bound = bound if self.rebooted else msgspec.structs.replace(bound, stopped_ms=0)
            found["lease_bound"] = bound.after(0 if written_ns is None else self.world.now_ns - written_ns)
        return msgspec.structs.replace(self.settings, **found)

    @property
    def up(self) -> InspectedNode:
        assert self.node is not None
        return self.node

    def kill(self) -> None:
        """Kill the process and close its connections."""
        self.node = None
        self._inbox.clear()
        self.world.machines.pop(self.spec.peer, None)
        for link in list(self.links):
            self.hang_up(link)
        for client in list(self.clients.values()):
            self.world.after(LATENCY_NS, client.closed_by_server)
        self.clients.clear()

    def pause(self) -> None:
        self.paused = True

    def resume(self) -> None:
        """Resume the process. It reads its sockets before it runs its timers."""
        self.paused = False
        self._wake()
        if self.node is not None:
            self._tick(self._timer)

    def call(self, callback: Callable[[], object]) -> None:
        """Run a function inside an iteration of the node."""
        self._inbox.append(callback)
        if not self._waking and not self.paused:
            self._waking = True
            self.world.at(self.world.now_ns, self._wake)

    def _wake(self) -> None:
        self._waking = False
        if self.paused or self.node is None:
            return
        inbox, self._inbox = self._inbox, []
        for callback in inbox:
            if self.node is not None:
                callback()
        self.end_iteration()

    def end_iteration(self) -> None:
        """Run the requested flush and set the timer."""
        node = self.node
        if node is None:
            return
        if self._flush:
            self._flush = False
            node.flush()
        if self.stopped is not None:
            if self._save is not None and (parts := self._save()) is not None:
                self.saved = list(parts)
            self.kill()
            return
        self._timer += 1
        timer = self._timer
        self.world.at(node.next_deadline_ns(), lambda: self._tick(timer))

    def _tick(self, timer: int) -> None:
        if timer == self._timer and not self.paused and self.node is not None:
            self.node.tick()
            self.end_iteration()

    # --- Shell

    def elapsed_ns(self) -> int:
        return self.world.now_ns

    def wall_ns(self) -> int:
        return self.world.now_ns + START_WALL_NS + self.wall_offset_ns

    def random_bytes(self, count: int) -> bytes:
        return self.rng.randbytes(count)

    def request_flush(self) -> None:
        self._flush = True

    def _client(self, session: ClientSession) -> Client:
        client = self.clients.get(session)
        if client is None:
            assert self._opening is not None
            client = self.clients[session] = self._opening
        return client

    def write(self, session: ClientSession, data: bytes) -> None:
        client = self._client(session)
        client.written += len(data)
        self.world.after(LATENCY_NS, lambda: client.received(data))

    def finish(self, session: ClientSession, last: bytes) -> None:
        client = self._client(session)
        self.world.after(LATENCY_NS, lambda: client.received(last))
        self.world.after(LATENCY_NS, client.closed_by_server)

    def refuse(self, session: ClientSession, last: bytes) -> None:
        client = self._client(session)
        self.world.after(SECOND, lambda: client.received(last))
        self.world.after(SECOND, client.closed_by_server)

    def admitted(self, session: ClientSession) -> None:
        pass

    def dial(self, address: str, purpose: str) -> FakeLink:
        link = FakeLink(self, address, inbound=False, purpose=purpose)
        self.links[link] = None
        self.world.after(LATENCY_NS, lambda: self._dialled(link))
        return link

    def _dialled(self, link: FakeLink) -> None:
        if not link.open or self.cut:
            return
        target = self.world.machines.get(link.address)
        if target is None:
            link.open = False
            self.links.pop(link, None)
            self.call(lambda: self.up.link_down(link, refused=True))
        elif not target.cut:
            other = FakeLink(target, self.spec.peer, inbound=True, purpose="")
            target.links[other] = None
            link.other, other.other = other, link
            target.call(lambda: target.up.link_up(other) if other.open else None)
            self.call(lambda: self.up.link_up(link) if link.open else None)

    def send(self, link: Link, frame: bytes) -> None:
        assert isinstance(link, FakeLink)
        other = link.other
        if other is not None and link.open:
            delay_ns = self.delay_ns + self.delays_to_ns.get(other.machine, 0)
            self.world.after(LATENCY_NS + delay_ns, lambda: self._arrives(other, frame))

    def _arrives(self, end: FakeLink, frame: bytes) -> None:
        target = end.machine
        if not end.open or self.cut or target.cut:
            return
        if target.drops(self.spec.name, frame[KIND_AT], frame[KIND_AT + 1 :]):
            return
        target.call(lambda: target.up.link_data(end, frame) if end.open else None)

    def buffered(self, link: Link) -> int:
        assert isinstance(link, FakeLink)
        return link.waiting_bytes

    def hang_up(self, link: Link) -> None:
        assert isinstance(link, FakeLink)
        if link.open:
            link.open = False
            self.links.pop(link, None)
            if link.other is not None:
                other = link.other
                self.world.after(LATENCY_NS, lambda: self._hung_up(other))

    def _hung_up(self, end: FakeLink) -> None:
        target = end.machine
        if self.cut or target.cut or not end.open:
            return

        def down() -> None:
            if end.open:
                end.open = False
                target.links.pop(end, None)
                target.up.link_down(end, refused=False)

        target.call(down)

    def store(self, name: str, content: bytes, done: Callable[[], None]) -> None:
        self.write_later(lambda: self.disk.update({name: content}), done)

    def store_lease_bound(self, bound: LeaseBound, done: Callable[[], None], *, final: bool = False) -> None:
        def write() -> None:
            self.lease_bound = (bound, self.world.now_ns if final else None, self.disk.get("record.json"))

        self.write_later(write, done, wait=final)

    def write_later(
        self, write: Callable[[], object], done: Callable[[], None], *, wait: bool = False
    ) -> None:
        """Queue a write. With `wait`, finish all writes now, as a stopping process does."""
        writes, process = self._writes, self.node
        writes.append((write, done))

        def finish_one() -> None:
            if self.node is process and writes and self.disk_fails:
                self.world.after(100 * MS, finish_one)
            elif self.node is process and writes:
                write, done = writes.popleft()
                write()
                self.call(done)

        self.world.after(self.stores_after_ns, finish_one)
        while wait and writes and not self.disk_fails:
            finish_one()

    def disk_fault(self) -> str:
        return "cannot write state/leases.json" if self.disk_fails and self._writes else ""

    def remove(self, name: str) -> None:
        self.disk.pop(name, None)

    def save_at_exit(self, parts, until_ms: int) -> None:
        self._save = parts

    def stop(self, status: int, reason: str) -> None:
        if self.stopped is None:
            self.stopped = (status, reason)

    def log(self, level: str, event: str, **fields: object) -> None:
        self.lines.append((level, event, fields))

    def logged(self, event: str) -> int:
        return sum(line[1] == event for line in self.lines)

    # --- clients

    def connect(self, source: str = "10.0.0.9") -> Client:
        """Open a client connection without waiting for the handshake."""
        client = Client(self, source)

        def open_session() -> None:
            self._opening = client
            client.session = self.up.session_opened(source, f"{source}:4000")
            self.clients[client.session] = client
            self._opening = None

        self.call(open_session)
        return client


class Client:
    """A client connection that authenticates and records every reply."""

    def __init__(self, machine: Machine, source: str) -> None:
        self.machine = machine
        self.source = source
        self.session: ClientSession | None = None
        self.handshake = ClientHandshake("")
        self.ready = False
        self.closed = False
        self.written = 0
        self.keepalives = 0
        self.replies: list[Reply] = []
        self._decoder = ReplyDecoder()
        self._tail = b""

    def received(self, data: bytes) -> None:
        if not self.ready:
            answer = self.handshake.feed(data)
            if answer:
                self.send(answer)
            if self.handshake.outcome != "ready":
                return
            self.ready = True
            data = self.handshake.rest
        if data == frames.KEEPALIVE:
            self.keepalives += 1
        self.replies += self._decoder.feed(data)
        assert self._decoder.problem is None, self._decoder.detail

    def closed_by_server(self) -> None:
        if not self.closed:
            self.close()

    def close(self, *, by_timeout: bool = False) -> None:
        self.closed = True
        machine, session = self.machine, self.session
        if session is None or session not in machine.clients:
            return
        del machine.clients[session]
        machine.call(lambda: machine.up.session_ended(session, by_timeout=by_timeout))

    def send(self, data: bytes) -> None:
        """Send bytes, which arrive in one piece."""
        session = self.session
        assert session is not None
        machine = self.machine

        def arrives() -> None:
            if session in machine.clients:
                machine.call(lambda: machine.up.session_data(session, data))

        machine.world.after(LATENCY_NS, arrives)

    # --- replies

    def replies_with(self, opcode: int) -> list[Reply]:
        """The replies with this opcode."""
        return [reply for reply in self.replies if reply[0] == opcode]

    def opcodes(self) -> str:
        """The opcodes of all replies, in order."""
        return "".join(chr(reply[0]) for reply in self.replies)

    def token(self) -> int:
        """The fencing token of the only grant."""
        (grant,) = self.replies_with(frames.GRANTED) + self.replies_with(frames.GRANTED_WAITED)
        return grant[1]


class VirtualCluster:
    """Nodes `a`, `b`, `c` and so on, with the same permit and configuration."""

    def __init__(
        self,
        count: int = 3,
        *,
        permit: str = "permit",
        raft: RaftSettings | None = None,
        limits: NodeLimits | None = None,
        client_tokens: tuple[str, ...] = (),
        snapshot_bytes_per_s: int = 64 << 20,
        resume_ns: int = 0,
        cluster_version: int = FINISHED,
    ) -> None:
        self.world = World()
        names = "abcde"[:count]
        places = tuple(NodeSpec(name, f"{name}:5225", f"{name}:6225", f"{name}:7225") for name in names)
        if count == 1:
            places = (places[0]._replace(peer=""),)  # a standalone node has no such port
        self.machines = [
            Machine(
                self.world,
                NodeSettings(
                    place=name,
                    places=places,
                    standalone=count == 1,
                    peer_secrets=(b"secret",),
                    client_tokens=client_tokens,
                    cluster="digest",
                    permit=permit,
                    permit_made_ms=(self.world.now_ns + START_WALL_NS) // MS,
                    raft=raft or RaftSettings(),
                    limits=limits or NodeLimits(),
                    snapshot_bytes_per_s=snapshot_bytes_per_s,
                    resume_ns=resume_ns,
                    version="2.0",
                    cluster_version=cluster_version,
                ),
                number,
            )
            for number, name in enumerate(names)
        ]

    def start(self) -> None:
        for machine in self.machines:
            machine.start()

    def serving(self) -> list[Machine]:
        """Return the machines that consider themselves the serving leader."""
        return [
            machine
            for machine in self.machines
            if machine.node is not None and machine.node.lead is not None and machine.node.lead.serving
        ]

    @property
    def leader(self) -> Machine:
        (leader,) = self.serving()
        return leader

    @property
    def followers(self) -> list[Machine]:
        leader = self.leader
        return [machine for machine in self.machines if machine is not leader and machine.node is not None]

    def settle(self) -> None:
        """Run until one leader serves with an open clock gate and all nodes know it."""

        def settled() -> bool:
            if len(self.serving()) != 1:
                return False
            lead = self.leader.up.lead
            assert lead is not None
            address = self.leader.spec.client
            living = [machine for machine in self.machines if machine.node is not None and not machine.cut]
            return lead.lock_manager.gate_open and all(
                machine.up.clients.leader_address == address for machine in living if not machine.paused
            )

        self.world.until(settled)

    def cover_all_leases(self) -> None:
        """Do the leader's one write now, so that no request waits for the disk."""
        self.world.until(lambda: self.leader.up.journal.covers(250))

    def connect(self, machine: Machine, source: str = "10.0.0.9") -> Client:
        """Return an authenticated session."""
        client = machine.connect(source)
        self.world.until(lambda: client.ready)
        return client

    def request(self, client: Client, data: bytes, opcodes: bytes) -> Reply:
        """Send a request and return the next reply with one of these opcodes."""
        before = len(client.replies)
        client.send(data)
        self.world.until(lambda: any(reply[0] in opcodes for reply in client.replies[before:]))
        return next(reply for reply in client.replies[before:] if reply[0] in opcodes)


def formed(count: int = 3, **options: object) -> VirtualCluster:
    """Return a serving cluster."""
    cluster = VirtualCluster(count, **options)  # type: ignore[arg-type]
    cluster.start()
    cluster.settle()
    return cluster
