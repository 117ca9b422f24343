"""The `Shell` of a simulated node, on virtual clocks, network and disk."""

from collections import deque
from collections.abc import Callable, Iterator
from functools import partial
from random import Random
from typing import TYPE_CHECKING, NamedTuple

import msgspec

from tests.server.node.stored_bound import belongs_to, cover_of
from tests.sim.network import PIECE_NS, End, Network
from tests.sim.world import MS, Clock, S, Violation, World
from ticketing.server.node.clock import messages as clock_messages
from ticketing.server.node.peers import links
from ticketing.server.node.peers.framing import FrameDecoder, PeerKind
from ticketing.server.node.peers.handshake import Refusal
from ticketing.server.node.session import ClientSession
from ticketing.server.node.shell import Link
from ticketing.server.node.snapshots import stream as snapshots
from ticketing.server.node.snapshots.manager import SNAPSHOT
from ticketing.server.node.state_files import CONTROLS, LEASES, RECORD, SAVED, ControlsDocument, LeaseBound
from ticketing.server.raft.election import Role
lazy from tests.sim.process import Process
lazy from ticketing.server.node.shell import Shell

SLOW_NS = 5 * S
DISK_NS = (100_000, 20 * MS)
"""The time of one write on a healthy disk."""
SPACE_AGAIN_NS = 2 * S
"""A node with a full disk checks this often whether it has been freed."""
LOCK_RESPONSES = (b"A", b"G", b"T", b"R", b"N", b"X")
"""Opcodes of the responses that depend on lock state."""
OUTRUN = "member given up: its snapshot took too long"
FALSE_ALARMS = frozenset(
    (
        "a peer says what cannot be true",
        "a peer's message cannot be read",
        "bad snapshot",
        "member shows a shorter log than it acknowledged",
        "peer link closed",
        "too many peer links",
    )
)
"""Log events about misbehaving peers. The simulator never rolls back a process or corrupts a frame."""
KIND_AT = 4
"""The offset of the kind byte in a peer frame."""
WHOLE_STREAM = (PeerKind.HANDSHAKE, PeerKind.SNAPSHOT)
"""Frame kinds that form an ordered exchange, so they are never dropped or reordered singly."""
_decode_leases = msgspec.msgpack.Decoder(tuple[LeaseBound, bool, int, int, bytes | None]).decode


class _Write(NamedTuple):
    run: Callable[[], object]
    done: Callable[[], None]
    needs_space: bool


class Disk:
    """The files of one `state/` directory, which outlive processes."""

    def __init__(self) -> None:
        self.files: dict[str, bytes] = {}
        self.boots = 0
        self.full = False
        """No new file fits. `leases.json` is written in place, so it still takes writes, and so do removals."""
        self.newest_controls = (0, 0, 0)
        """The highest version of the controls that it has stored, even if it has lost the file since."""

    def controls(self) -> ControlsDocument | None:
        """Return the content of `controls.json`."""
        if CONTROLS not in self.files:
            return None
        return msgspec.json.decode(self.files[CONTROLS], type=ControlsDocument)

    def lease_bound(self, now_ns: int) -> LeaseBound | None:
        """Model `ticketing.server.shell.state_dir.LeaseFile.read`."""
        if LEASES not in self.files:
            return None
        bound, final, boots, written_ns, record = _decode_leases(self.files[LEASES])
        if not belongs_to(bound, record, self.files.get(RECORD)):
            return None
        if final and boots == self.boots:
            return msgspec.structs.replace(bound, stopped_ms=0).after(now_ns - written_ns)
        return bound.on_another_clock()

    def cover(self):
        """Model `ticketing.server.shell.state_dir.LeaseFile.cover`."""
        if LEASES not in self.files:
            return None
        bound, final, _, _, record = _decode_leases(self.files[LEASES])
        return cover_of(bound, record, self.files.get(RECORD), final=final)

    def saved(self) -> tuple[list[bytes], bool] | None:
        """Return the parts of the saved state and whether this boot wrote them, unless the file is void."""
        if SAVED not in self.files or self.lease_bound(0) is None:
            return None
        leases, boots, parts = msgspec.msgpack.decode(self.files[SAVED])
        return (parts, boots == self.boots) if leases == self.files[LEASES] else None

    def void_saved(self, now_ns: int, *, resuming: bool, finish: bool = True) -> None:
        """Model `ticketing.server.shell.saved_file.SavedFile.void`, or only its first write."""
        if resuming:
            bound = msgspec.structs.replace(self.lease_bound(now_ns), exact_index=0)
            self.files[LEASES] = msgspec.msgpack.encode(
                (bound, False, self.boots, now_ns, self.files[RECORD])
            )
        if finish:
            self.files.pop(SAVED, None)

    def tear_saved(self, rng: Random) -> None:
        """Keep only the first parts of the saved state."""
        leases, boots, parts = msgspec.msgpack.decode(self.files[SAVED])
        self.files[SAVED] = msgspec.msgpack.encode((leases, boots, parts[: rng.randrange(len(parts))]))

    def lose(self, *, but: str = "") -> None:
        """Replace the disk with one that has only the named file. Pending writes go to the old disk."""
        self.files = {name: content for name, content in self.files.items() if name == but}


class SimLink(Link):
    """A peer link with its end of the connection."""

    __slots__ = ("end", "full_until_ns", "takes_ns", "trace_decoder")

    end: End

    def __init__(self, address: str, *, inbound: bool, purpose: str) -> None:
        super().__init__(address, inbound=inbound, purpose=purpose)
        self.trace_decoder = FrameDecoder()
        """Reassembles frames for the trace."""
        self.full_until_ns = 0
        """Until this time its send buffer counts as full."""
        self.takes_ns = 0
        """The transfer time of this link's snapshot."""


class SimShell:
    """`opening` is the connection whose session is being opened."""

    def __init__(
        self,
        world: World,
        network: Network,
        clock: Clock,
        disk: Disk,
        process: Process,
        machine_of: dict[str, str],
    ) -> None:
        self.world = world
        self.network = network
        self.disk = disk
        self.process = process
        self.machine_of = machine_of
        """The machine name for each address."""
        self.elapsed_ns = clock.elapsed_ns
        self.wall_ns = clock.wall_ns
        self.opening: End | None = None
        self.stopped = False
        self.replied: dict[object, int] = {}
        """By prober: the send time, on its clock, of its newest probe that got a reply fast enough for a sample."""
        self.acts = 0
        """The number of sends, writes, dials, closes and stores."""
        self.on_store: Callable[[str], None] = lambda _name: None
        """Called when a file is about to be written."""
        self.on_outrun: Callable[[], None] = lambda: None
        """Called when this leader's retained log no longer reaches a member that receives a snapshot."""
        self.disk_ns = DISK_NS
        self.write_buffer_bytes = 256 * 1024
        self.slow_ns = SLOW_NS
        self.snapshot_ns = 0
        """The transfer time of snapshots from this node."""
        self.snapshot_fills = False
        """Whether a slow snapshot fills the buffers on its path, as a large one would."""
        self._failed_until_ns = 0
        self._writes: deque[_Write] = deque()
        """Disk operations run one at a time."""
        self._found_full = False
        self._parts: Callable[[], Iterator[bytes] | None] | None = None
        """Reads the state that the node has asked to save."""
        self._rng = Random(world.rng.getrandbits(64))

    def random_bytes(self, count: int) -> bytes:
        return self._rng.randbytes(count)

    def request_flush(self) -> None:
        self.process.request_flush()

    # --- client sessions

    def write(self, session: ClientSession, data: bytes) -> None:
        self.acts += 1
        end = self._end(session)
        if self.process.unconfirmed_term:
            self._check_confirmed(session, data)
        self.network.send(end, data)
        if end.queued_bytes > self.write_buffer_bytes and end.when_empty is None:
            self._apply_backpressure(session, end)

    def _check_confirmed(self, session: ClientSession, data: bytes) -> None:
        """After a long stall, a leader must not respond until a majority has confirmed it."""
        raft = self.process.node.raft
        leads = raft is not None and raft.role is Role.LEADER and raft.term == self.process.unconfirmed_term
        if self.process.node.settings.standalone:
            return  # it is its own majority
        if leads and session.handshake is None and data[:1] in LOCK_RESPONSES:
            raise Violation("no response before confirmation", f"{self.process.name}: {data[:60]!r}")

    def _end(self, session: ClientSession) -> End:
        if session.io is None:
            assert self.opening is not None, "session without a connection"
            session.io = self.opening
        assert isinstance(session.io, End)
        return session.io

    def _apply_backpressure(self, session: ClientSession, end: End) -> None:
        """Stop reading from a client whose write buffer is full, and report it as slow if that lasts."""

        def resume_reading() -> None:
            self.network.resume_reading(end)

        def check_slow() -> None:
            if end.when_empty is resume_reading and not end.ended:
                self.process.slow(session, end)

        end.when_empty = resume_reading
        self.network.stop_reading(end)
        self.world.after(self.slow_ns, check_slow)

    def finish(self, session: ClientSession, last: bytes) -> None:
        self.acts += 1
        end = self._end(session)
        self.network.send(end, last)
        self.network.send(end, None)
        self.network.resume_reading(end)
        self.process.finishing(end)

    def refuse(self, session: ClientSession, last: bytes) -> None:
        end = self._end(session)

        def answer() -> None:
            if not end.ended and self.process.alive:
                self.finish(session, last)

        self.world.after(S, answer)

    def admitted(self, session: ClientSession) -> None:
        pass

    # --- peer links

    def dial(self, address: str, purpose: str) -> Link:
        self.acts += 1
        link = SimLink(address, inbound=False, purpose=purpose)
        process = self.process
        target = self.machine_of.get(address, "nowhere")
        link.end = self.network.dial(process, process.machine, address, target, purpose)
        link.end.io = link
        if purpose == SNAPSHOT and self.snapshot_ns:
            link.takes_ns = self.snapshot_ns
        return link

    def send(self, link: Link, frame: bytes) -> None:
        self.acts += 1
        assert isinstance(link, SimLink)
        if self.world.traces_messages:
            self.process.trace("to", link.end, frame)
        if link.takes_ns and frame[KIND_AT] == PeerKind.SNAPSHOT:
            self.network.send_slowly(link.end, frame, self._share_ns(link, frame))
        elif frame[KIND_AT] in WHOLE_STREAM:
            self.network.send(link.end, frame)
        elif frame[KIND_AT] == PeerKind.CONTROLS:
            self.network.send_pinned(link.end, frame)  # The node relies on TCP's order here.
        else:
            self.network.send_frame(link.end, frame)
            if frame[KIND_AT] == PeerKind.CLOCK:
                self._note_reply(link.end, frame)

    def _share_ns(self, link: SimLink, frame: bytes) -> int:
        """Return one message's share of the snapshot's transfer time."""
        sender, message = self.process.node.snapshots.sender, snapshots.decode(frame[KIND_AT + 1 :])
        assert sender is not None
        if isinstance(message, snapshots.Begin):
            return link.takes_ns // 4
        if isinstance(message, snapshots.End):
            return 0
        slices = -(-sender.total_records // snapshots.SLICE_RECORDS)
        return link.takes_ns * 3 // 4 // max(1, slices)

    def _note_reply(self, end: End, frame: bytes) -> None:
        reply, other = clock_messages.decode(frame[KIND_AT + 1 :]), end.other
        # The frame may be duplicated or reordered.
        due_ns = min((due_ns for due_ns, data in end.queue if data == frame), default=None)
        if not isinstance(reply, clock_messages.ClockReply) or other is None or due_ns is None:
            return
        process = self.process.peer_at(other)
        if process is None:
            return
        # This is a lower bound: the reply may be read later, or never.
        round_trip_ns = due_ns - process.clock.true_ns(reply.sent_ns)
        most_ns = self.process.node.settings.delta_ns // 2 + reply.replied_ns - reply.received_ns
        if round_trip_ns <= most_ns + most_ns // 30 + MS:
            self.replied[process] = max(self.replied.get(process, reply.sent_ns), reply.sent_ns)

    def buffered(self, link: Link) -> int:
        assert isinstance(link, SimLink)
        if self.world.now < link.full_until_ns:
            return links.BUFFERED_MAX + 1
        if link.takes_ns:
            full = self.snapshot_fills and link.end.due_ns > self.world.now + PIECE_NS
            return snapshots.BUFFERED_MAX + 1 if full else 0
        return self.network.buffered(link.end)

    def hang_up(self, link: Link) -> None:
        self.acts += 1
        assert isinstance(link, SimLink)
        link.end.io = None
        self.network.hang_up(link.end)

    # --- disk and process

    def store(self, name: str, content: bytes, done: Callable[[], None]) -> None:
        self.acts += 1
        self.on_store(name)

        def write(files: dict[str, bytes]) -> None:
            files[name] = content
            if name == CONTROLS and (found := self.disk.controls()):
                self.disk.newest_controls = max(self.disk.newest_controls, found.version)

        self._on_disk(write, done, needs_space=True)

    def store_lease_bound(self, bound: LeaseBound, done: Callable[[], None], *, final: bool = False) -> None:
        boots, now_ns = self.disk.boots, self.elapsed_ns()

        def write(files: dict[str, bytes]) -> None:
            files[LEASES] = msgspec.msgpack.encode((bound, final, boots, now_ns, files.get(RECORD)))
            self._check_space()

        if not final:
            self._on_disk(write, done)
        elif self.world.now >= self._failed_until_ns and not any(map(self._lacks_space, self._writes)):
            self._on_disk(write, done)
            self._finish_writes(len(self._writes))  # A stopping process waits for its disk.

    def save_at_exit(self, parts: Callable[[], Iterator[bytes] | None], until_ms: int) -> None:
        self._parts = parts

    def save(self) -> None:
        """Model `AsyncioShell.close` and `save`: finish the writes, and only then read the state."""
        assert self._parts is not None
        if self.world.now < self._failed_until_ns or self.disk.full:
            return
        self._finish_writes(len(self._writes))
        if (parts := self._parts()) is not None:
            content = (self.disk.files[LEASES], self.disk.boots, list(parts))
            self.disk.files[SAVED] = msgspec.msgpack.encode(content)

    def remove(self, name: str) -> None:
        self._on_disk(lambda files: files.pop(name, None), lambda: None)

    def disk_fault(self) -> str:
        if self._writes and self.world.now < self._failed_until_ns:
            return "the disk has failed"
        return (
            "the disk is full"
            if self._found_full or (self._writes and self._lacks_space(self._writes[0]))
            else ""
        )

    def fail_disk(self, for_ns: int) -> None:
        """Let no write finish for a while."""
        self.world.say(self.process.name, "disk fails", f"{for_ns // MS} ms")
        self._failed_until_ns = self.world.now + for_ns

    def repair_disk(self) -> None:
        """End a failure and a slowness. A write that is under way still takes its time."""
        self._failed_until_ns, self.disk_ns = 0, DISK_NS

    def crash(self) -> None:
        """The write in progress may or may not have reached the disk, and no later one has."""
        if self._can_write() and self.world.chance(0.5):
            self._finish_writes(1)
        self._writes.clear()

    def _check_space(self, *, again: bool = False) -> None:
        """Model `ticketing.server.shell.disk.DiskWriter.check_space`."""
        if self.disk.full and self.process.alive and (again or not self._found_full):
            self.world.after(SPACE_AGAIN_NS, lambda: self._check_space(again=True))
        self._found_full = self.disk.full

    def _lacks_space(self, write: _Write) -> bool:
        return write.needs_space and self.disk.full

    def _can_write(self) -> bool:
        return (
            bool(self._writes)
            and self.world.now >= self._failed_until_ns
            and not self._lacks_space(self._writes[0])
        )

    def _on_disk(
        self,
        write: Callable[[dict[str, bytes]], object],
        done: Callable[[], None],
        *,
        needs_space: bool = False,
    ) -> None:
        self._writes.append(_Write(partial(write, self.disk.files), done, needs_space))
        if len(self._writes) == 1:
            self.world.after(self.world.between(*self.disk_ns), self._next_write)

    def _next_write(self) -> None:
        if self._can_write():
            self._finish_writes(1)
        if self._writes:
            retry_ns = self.world.now + S * self._lacks_space(self._writes[0])
            self.world.at(
                max(retry_ns, self._failed_until_ns) + self.world.between(*self.disk_ns), self._next_write
            )

    def _finish_writes(self, count: int) -> None:
        for _ in range(count):
            write = self._writes.popleft()
            write.run()
            self.process.call(lambda done=write.done: None if self.stopped else done())

    def stop(self, status: int, reason: str) -> None:
        if not self.stopped:
            self.stopped = True
            self.process.exit(status, reason, saves=self._parts is not None)

    def log(self, level: str, event: str, **fields: object) -> None:
        world = self.world
        if event in FALSE_ALARMS or fields.get("reason") == Refusal.ROLLED_BACK:
            raise Violation("no false peer alarm", f"{self.process.name}: {event}: {fields}")
        if event == OUTRUN:
            self.on_outrun()
        if world.log is not None:
            shown = " ".join(f"{name}={value}" for name, value in fields.items())
            world.say(self.process.name, f"{level}: {event}", shown)


if TYPE_CHECKING:

    def _is_shell(shell: SimShell) -> Shell:
        return shell
