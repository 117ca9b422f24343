"""A simulated node process: its socket buffers, event loop and exit."""

from collections.abc import Callable
from typing import NamedTuple

from tests.sim.network import End, Network
from tests.sim.observed import ObservedNode, Observer
from tests.sim.shell import Disk, SimLink, SimShell
from tests.sim.trace import show_frames
from tests.sim.world import MS, Clock, S, World
from ticketing.server.node.peers.framing import FrameDecoder
from ticketing.server.node.session import ClientSession
from ticketing.server.node.settings import NodeSettings
from ticketing.server.raft.election import Role
from ticketing.server.raft.types import RaftSettings

DRAIN_NS = 1 * S
CLOSING_NS = (MS, MS, 20 * MS, 1_200 * MS)
"""Limits on how long a shell closes its connections before it saves. Only a slow client makes it take a second."""
DEPOSABLE_NS = RaftSettings().election_timeout_min_ns
HANDSHAKE_NS = 5 * S
"""The time allowed from accept to authentication."""


class Item(NamedTuple):
    """One input for the node. Inputs from one connection stay in order."""

    end: End | None
    data: bytes
    call: Callable[[], None] | None


class LoopProfile:
    """How event loops batch and delay their inputs. Drawn once per run."""

    __slots__ = ("alone", "cut_up", "late_flush", "leaves_rest", "loop_ns", "shuffle", "timer_ns")

    def __init__(self, world: World) -> None:
        chance = world.rng.choice
        self.loop_ns = (0, chance((0, 50_000, 500_000, 5 * MS)))
        """The delay range between an input's arrival and its iteration."""
        self.timer_ns = chance((MS, MS, 10 * MS, 20 * MS))
        """The largest timer delay."""
        self.alone = chance((0.0, 0.1, 0.5))
        """The probability that an iteration takes only one input."""
        self.shuffle = chance((0.0, 0.5, 1.0))
        """The probability that connections are read out of arrival order."""
        self.late_flush = chance((0.0, 0.1, 0.5))
        """The probability that time passes before the flush."""
        self.cut_up = chance((0.0, 0.0, 0.05))
        """The probability that a chunk is split in two."""
        self.leaves_rest = chance((0.0, 1.0))
        """The probability that a connection closes before its last bytes reach the node."""

    def slow_down(self) -> None:
        """Switch to fewer and larger iterations, which run faster."""
        self.alone = self.late_flush = self.cut_up = 0.0
        self.loop_ns = (1 * MS, 6 * MS)
        self.timer_ns = 20 * MS


class Process:
    """A process and its node. `begin` starts the node, and `ended` is called when the node exits."""

    def __init__(
        self,
        world: World,
        network: Network,
        clock: Clock,
        disk: Disk,
        machine: str,
        settings: NodeSettings,
        machine_of: dict[str, str],
        profile: LoopProfile,
        name: str,
        observer: Observer,
        begin: Callable[[Process], None],
        ended: Callable[[Process, int, str], None],
    ) -> None:
        self.world = world
        self.network = network
        self.clock = clock
        self.name = name
        self.machine = machine
        self.born_ns = world.now
        self.alive = True
        self.paused = False
        self._stalled_since_ns = 0
        self.wakes_ns = 0
        """When the latest pause ends."""
        self.frozen = False
        """Paused until the end of the run."""
        self.signalled = False
        """It has received SIGTERM."""
        self.asked = False
        """An operator's stop request is pending or approved."""
        self.again = False
        """That request asks for a restart."""
        self.uncounted_ns = 0
        """The downtime by which its timestamps are late after a reboot, until the observer has seen them."""
        self.iteration_began_ns = 0
        """The start of the current iteration, on the elapsed clock."""
        self.unconfirmed_term = 0
        """The term that it led at the start of this iteration, if it stalled long enough to be deposed."""
        self.decided_from_ns = 0
        """The start of the earliest iteration that may have decided the commands proposed now."""
        self.gate_closed_since_decided = False
        """Since then the clock gate has been closed, or requests have been deferred."""
        self.paused_since_decided: set[bytes] = set()
        """The keys that were paused since then. A pause can end between a release and the check of its command."""
        self._profile = profile
        self._observe = observer.after_iteration
        self._observe_exit = observer.before_exit
        self.on_iteration: Callable[[Process], None] = lambda _process: None
        """Called after each iteration, after the observer."""
        self._ended = ended
        self._inbox: list[Item] = []
        self._waking = False
        self._flush_asked = False
        self._timer_ns: int | None = None
        """When the timer fires in true time. `_deadline_ns` is the node's deadline on its own clock."""
        self._deadline_ns = 0
        self._sessions: dict[End, ClientSession] = {}
        self._finishing: dict[End, None] = {}
        self.shell = SimShell(world, network, clock, disk, self, machine_of)
        self.node = ObservedNode(settings, self.shell, self, observer)
        spec = self.node.local.spec
        network.listen(spec.client, self.machine, self)
        if spec.peer:
            network.listen(spec.peer, self.machine, self)
        self.call(lambda: begin(self))

    # --- calls from the shell

    def request_flush(self) -> None:
        """Note the start of an iteration."""
        self._flush_asked = True
        self.iteration_began_ns = self.clock.elapsed_ns()
        self.unconfirmed_term = 0
        node = self.node
        lead = node.lead
        held = bool(node.clients.requests.deferred)
        self._note_stall()
        carried_over = lead is not None and (lead.lock_manager.proposals.has_pending or bool(lead._entries))
        if not carried_over:
            self.decided_from_ns = self.iteration_began_ns
            self.paused_since_decided.clear()
        if lead is not None:
            self.paused_since_decided.update(lead.lock_manager.pauses.keys)
        # The lock manager still has the previous iteration's gate.
        closed = lead is not None and not lead.lock_manager.gate_open
        self.gate_closed_since_decided = held or (carried_over and (closed or self.gate_closed_since_decided))

    def _note_stall(self) -> None:
        node = self.node
        if self.clock.elapsed_ns() - node.iteration.seen_ns > DEPOSABLE_NS:
            raft = node.raft
            if raft is not None and raft.role is Role.LEADER:
                self.unconfirmed_term = raft.term

    def peer_at(self, end: End) -> Process | None:
        """Return the process that owns a connection end."""
        return end.host if isinstance(end.host, Process) else None

    def trace(self, way: str, end: End, frames: bytes) -> None:
        """Log the frames sent or received on a peer link."""
        peer = self.peer_at(end.other) if end.other is not None else None
        trace_decoder = (
            end.io.trace_decoder if way == "from" and isinstance(end.io, SimLink) else FrameDecoder()
        )
        for line in show_frames(trace_decoder.feed(frames)):
            self.world.say(self.name, f"{way} {peer.name if peer else end.address}", line)

    def finishing(self, end: End) -> None:
        """Discard a closing session's input for a while."""
        self._finishing[end] = None
        self.world.after(DRAIN_NS, lambda: self._drained(end))

    def _drained(self, end: End) -> None:
        if self.alive and not end.ended:
            self.network.hang_up(end)
            self.call(lambda: self._session_over(end, by_timeout=False), end)

    def slow(self, session: ClientSession, end: End) -> None:
        self.call(lambda: None if end.ended else self.node.session_slow(session), end)

    def exit(self, status: int, reason: str, *, saves: bool) -> None:
        """Like the real shell, run no further iteration or timer, but deliver input until the links are closed."""
        self._observe_exit(self)
        if not saves:
            self._exit(status, reason)
            return
        self.world.after(0, lambda: self._observe_exit(self))  # The rest of this iteration is saved too.
        self.network.close_listeners(self)
        closing_ns = self.world.between(0, self.world.rng.choice(CLOSING_NS))
        self.world.after(closing_ns, lambda: self._save_and_exit(status, reason))

    def _save_and_exit(self, status: int, reason: str) -> None:
        if self.alive and self.paused and not self.frozen:
            self.world.at(self.wakes_ns + 1, lambda: self._save_and_exit(status, reason))
        elif self.alive and not self.paused:
            for end in self.network.ends_of(self):
                if isinstance(end.io, SimLink):
                    self.node.link_down(end.io, refused=False)
            self.shell.save()
            self._exit(status, reason)

    def _exit(self, status: int, reason: str) -> None:
        self._terminate()
        self.world.say(self.name, "exit", f"{status} {reason}")
        self._ended(self, status, reason)

    # --- calls from the network

    def accepted(self, end: End, purpose: str) -> None:
        if purpose == "client":
            self.call(lambda: self._open(end), end)
        else:
            end.io = link = SimLink(end.address, inbound=True, purpose="")
            link.end = end
            self.call(lambda: self.node.link_up(link), end)

    def _open(self, end: End) -> None:
        self.shell.opening = end
        session = self.node.session_opened(end.address, f"{end.address}:1")
        self.shell.opening = None
        session.io = end
        self._sessions[end] = session
        self.world.after(HANDSHAKE_NS, lambda: self._overdue(end, session))

    def _overdue(self, end: End, session: ClientSession) -> None:
        if session.handshake is not None and not end.ended:
            self.call(lambda: None if end.ended else self.node.session_overdue(session), end)

    def connected(self, end: End) -> None:
        link = end.io
        assert isinstance(link, SimLink)
        self.call(lambda: self.node.link_up(link) if end.io is link else None, end)

    def refused(self, end: End, *, by_host: bool) -> None:
        link = end.io
        assert isinstance(link, SimLink)
        self.call(lambda: self.node.link_down(link, refused=by_host) if end.io is link else None, end)

    def arrived(self, end: End, data: bytes) -> None:
        self._put(Item(end, data, None))

    def lost(self, end: End, *, by_timeout: bool) -> None:
        link = end.io
        if isinstance(link, SimLink):
            self.call(lambda: self.node.link_down(link, refused=False) if end.io is link else None, end)
            return
        session = self._sessions.get(end)
        rest = b""
        if session is not None and session.handshake is None and self.world.chance(self._profile.leaves_rest):
            rest = b"".join(item.data for item in self._inbox if item.end is end)
            self._inbox = [item for item in self._inbox if item.end is not end or item.call is not None]
        self.call(lambda: self._session_over(end, by_timeout=by_timeout, rest=rest), end)

    def _session_over(self, end: End, *, by_timeout: bool, rest: bytes = b"") -> None:
        finishing = end in self._finishing
        self._finishing.pop(end, None)
        session = self._sessions.pop(end, None)
        if session is None:
            return
        takes_rest = not finishing and not session.ended
        self.node.session_ended(session, by_timeout=by_timeout)
        if rest and takes_rest:
            at = self.world.rng.randrange(len(rest)) + 1
            self.call(lambda: self.node.session_rest(session, rest[:at]))
            if rest[at:]:
                self.call(lambda: self.node.session_rest(session, rest[at:]))

    # --- the loop

    def call(self, what: Callable[[], None], end: End | None = None) -> None:
        """Queue a call into the node, after earlier inputs of the same connection."""
        self._put(Item(end, b"", what))

    def _put(self, item: Item) -> None:
        self._inbox.append(item)
        if not self._waking and not self.paused and self.alive:
            self._waking = True
            self.world.after(self.world.between(*self._profile.loop_ns), self._wake)

    def _wake(self) -> None:
        self._waking = False
        if not self.alive or self.paused:
            return
        alone = len(self._inbox) > 1 and self.world.chance(self._profile.alone)
        self._read(1 if alone else len(self._inbox))
        self._end_iteration()
        if self._inbox and not self._waking and self.alive:
            self._waking = True
            self.world.after(0, self._wake)

    def _read(self, count: int) -> None:
        """Deliver the first inputs in the inbox."""
        items, self._inbox = self._inbox[:count], self._inbox[count:]
        profile, world = self._profile, self.world
        if len(items) > 1 and world.chance(profile.shuffle):
            rank: dict[End | None, float] = {}
            for item in items:
                if item.end not in rank:
                    rank[item.end] = world.rng.random()
            items.sort(key=lambda item: rank[item.end])
        for item in items:
            if not self.alive:
                return
            end = item.end
            if item.call is not None:
                item.call()
            elif end is not None:
                if world.traces_messages and isinstance(end.io, SimLink):
                    self.trace("from", end, item.data)
                if len(item.data) > 1 and world.chance(profile.cut_up):
                    at = world.rng.randrange(1, len(item.data))
                    self._data(end, item.data[:at])
                    self._data(end, item.data[at:])
                else:
                    self._data(end, item.data)

    def _data(self, end: End, data: bytes) -> None:
        link = end.io
        if not self.alive:
            return
        if isinstance(link, SimLink):
            self.node.link_data(link, data)
        elif end in self._sessions and end not in self._finishing:
            self.node.session_data(self._sessions[end], data)

    def _end_iteration(self) -> None:
        if self._flush_asked and self.alive:
            if self.world.chance(self._profile.late_flush):
                self.world.after(self.world.between(1_000, MS), self._flush)
            else:
                self._flush()
        elif self.alive:
            self._arm()

    def _flush(self) -> None:
        if self.alive and self._flush_asked and not self.paused and not self.shell.stopped:
            self._flush_asked = False
            self._note_stall()
            self.node.flush()
            self._observe(self)
            self.on_iteration(self)
            self._arm()

    def _arm(self) -> None:
        if not self.alive or self.shell.stopped:
            return
        deadline_ns = self.node.next_deadline_ns()
        if self._timer_ns is None or deadline_ns < self._deadline_ns:
            self._deadline_ns = deadline_ns
            # Timers fire late: by up to a millisecond, or more on a busy machine.
            late_ns = 1 + int(self.world.rng.random() * self._profile.timer_ns)
            self._timer_ns = due = max(self.clock.true_ns(deadline_ns), self.world.now) + late_ns
            self.world.at(due, lambda: self._fire(due))

    def _fire(self, due: int) -> None:
        if self._timer_ns != due or not self.alive or self.paused:
            return
        self._timer_ns = None
        if self.node.next_deadline_ns() > self._deadline_ns:
            self._arm()  # Like the real shell, follow a postponed deadline without a tick.
            return
        self._read(len(self._inbox))
        if self.alive and not self.shell.stopped:
            self.node.tick()
            self._end_iteration()

    # --- faults

    @property
    def stopping(self) -> bool:
        """Whether the process may exit at any time."""
        return self.signalled or self.asked

    @property
    def stalled_for_ns(self) -> int:
        """How long the event loop has not run, or 0."""
        return self.world.now - self._stalled_since_ns if self.paused or not self.alive else 0

    def pause(self, for_ns: int) -> None:
        """Pause the process. Its kernel keeps running."""
        if self.alive and not self.paused:
            self.paused = True
            self._stalled_since_ns = self.world.now
            self.wakes_ns = self.world.now + for_ns
            self.world.say(self.name, "pause", f"{for_ns // MS} ms")
            self.world.after(for_ns, self.resume)

    def freeze(self) -> None:
        if not self.paused:
            self._stalled_since_ns = self.world.now
        self.paused = self.frozen = True
        self.world.say(self.name, "freeze")

    def resume(self) -> None:
        """Resume the process. It reads its sockets before it runs its timers."""
        if not self.alive or not self.paused or self.frozen:
            return
        self.paused = False
        self.world.say(self.name, "resume")
        self._timer_ns = None
        if self._flush_asked and self.world.chance(0.5):
            self._flush()
        if self._inbox and not self._waking:
            self._waking = True
            self.world.after(0, self._wake)
        self.world.after(self.world.rng.randrange(2 * MS), self._tick_after_pause)

    def _tick_after_pause(self) -> None:
        if self.alive and not self.paused:
            self._timer_ns = self.world.now
            self._fire(self.world.now)

    def kill(self, *, power: bool) -> None:
        """Send SIGKILL, or cut the machine's power."""
        if self.alive:
            self.world.say(self.name, "power off" if power else "kill")
            if power:
                self.network.power_off(self.machine)
                self.shell.disk.boots += 1
            self._terminate()

    def stop(self, *, force: bool = False) -> None:
        """Send SIGTERM; twice with `force`."""
        if self.alive and not self.signalled:
            self.signalled = True
            self.world.say(self.name, "stop")
            self.call(lambda: self.node.begin_stop(force=force))

    def request_stop(self, *, again: bool) -> None:
        """Run `node stop`, or `node restart` with `again`. Without approval the process keeps running."""

        def decided(approved: bool, why: str) -> None:
            self.world.say(self.name, "stop approved" if approved else "stop refused", why)
            self.asked = approved

        if self.alive and not self.asked:
            self.asked, self.again = True, again
            self.world.say(self.name, "stop requested")
            self.call(lambda: self.node.operations.leave(None, decided, again=again))

    def _terminate(self) -> None:
        if not self.paused:
            self._stalled_since_ns = self.world.now
        self.alive = False
        self.shell.crash()
        self._inbox.clear()
        self.network.drop_host(self)
