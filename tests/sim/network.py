"""A model of TCP: ordered bytes with delays, partitions, refusals and half-open connections.

Sent bytes wait in the sender's queue until delivery, and a partition holds them there. Bytes that stay
unacknowledged for the user timeout close the sender's end. The other end learns of that only if the path is open.
"""

from collections import deque
from collections.abc import Callable
from typing import Protocol

from tests.sim.world import MS, S, World

DIAL_TIMEOUT_NS = 3 * S
PEER_TIMEOUT_NS = 3 * S
CLIENT_TIMEOUT_NS = 9 * S
RETRANSMIT_NS = 200 * MS
PIECE_NS = 100 * MS
"""A slow transfer arrives in pieces at about this interval."""
KERNEL_BYTES = 256 * 1024
"""The default total of both kernels' buffers for one stream."""
NOWHERE = "nowhere"
"""A machine that is always off. A connection that a NAT has forgotten ends there."""


class Host(Protocol):
    """The network callbacks of a process."""

    def accepted(self, end: End, purpose: str) -> None:
        """An inbound connection is established."""
        ...

    def connected(self, end: End) -> None:
        """An outbound connection is established."""
        ...

    def refused(self, end: End, *, by_host: bool) -> None:
        """A dial failed: the host refused it (`by_host`), or it timed out."""
        ...

    def arrived(self, end: End, data: bytes) -> None:
        """Bytes have arrived."""
        ...

    def lost(self, end: End, *, by_timeout: bool) -> None:
        """The connection has closed."""
        ...


class End:
    """One end of a connection."""

    __slots__ = (
        "address",
        "due_ns",
        "ended",
        "host",
        "io",
        "machine",
        "other",
        "pinned",
        "queue",
        "queued_bytes",
        "reads",
        "scheduled",
        "timeout_ns",
        "unacked_since",
        "when_empty",
    )

    def __init__(self, host: Host, machine: str, address: str, timeout_ns: int) -> None:
        self.host = host
        self.machine = machine
        self.address = address
        self.timeout_ns = timeout_ns
        self.other: End | None = None
        self.queue: deque[tuple[int, bytes | None]] = deque()
        """The earliest delivery time and data of each piece. None is EOF."""
        self.queued_bytes = 0
        self.pinned: bytes | None = None
        """The latest frame that no other frame may pass."""
        self.due_ns = 0
        self.scheduled = False
        self.ended = False
        """This end is closed, and its host gets no more callbacks."""
        self.unacked_since: int | None = None
        self.reads = True
        """If False, incoming data stays in the sender's queue."""
        self.when_empty: Callable[[], None] | None = None
        """Called once when the queue has drained."""
        self.io: object = None
        """Reserved for the host."""


class Network:
    """All machines' paths, listeners and connections."""

    def __init__(self, world: World) -> None:
        self.world = world
        self.latency: dict[tuple[str, str], tuple[int, int]] = {}
        """The delay range of each path that differs from `usual`."""
        self.usual: tuple[int, int] = (100_000, 1 * MS)
        self.cuts: dict[tuple[str, str], None] = {}
        self.severed: dict[tuple[str, str], None] = {}
        """Permanent partitions."""
        self.down: dict[str, None] = {}
        self.frame_drop = 0.0
        self.frame_double = 0.0
        self.frame_reorder = 0.0
        self.kernel_bytes = KERNEL_BYTES
        self._listeners: dict[str, tuple[str, Host]] = {}
        self._ends: dict[End, None] = {}

    # --- paths

    def open(self, source: str, target: str) -> bool:
        """Whether bytes from one machine reach the other now."""
        if not self.cuts and not self.down and not self.severed:
            return True
        path = source, target
        return not (path in self.cuts or path in self.severed or source in self.down or target in self.down)

    def delay(self, source: str, target: str) -> int:
        """Draw the delay of one piece."""
        low, high = self.latency.get((source, target), self.usual)
        return self.world.between(low, high)

    def cut(self, source: str, target: str) -> None:
        """Block the path from `source` to `target`."""
        self.cuts[source, target] = None

    def sever(self, source: str, target: str) -> None:
        """Block a path permanently."""
        self.severed[source, target] = None

    def heal(self, source: str, target: str) -> None:
        """Reopen a path and retransmit."""
        self.cuts.pop((source, target), None)
        self._retransmit()

    def heal_all(self) -> None:
        """Restore all paths except severed ones. Machines that are off stay off."""
        self.cuts.clear()
        self.latency.clear()
        self.frame_drop = self.frame_double = self.frame_reorder = 0.0
        self.kernel_bytes = KERNEL_BYTES
        self._retransmit()

    def power_off(self, machine: str) -> None:
        """Drop a machine's connections without telling their peers."""
        self.down[machine] = None
        for end in [end for end in self._ends if end.machine == machine]:
            self._forget(end)

    def power_on(self, machine: str) -> None:
        """Bring a machine back. It resets its old connections."""
        self.down.pop(machine, None)
        self._retransmit()

    def _retransmit(self) -> None:
        for end in list(self._ends):
            other = end.other
            if other is None or not self.open(end.machine, other.machine):
                continue
            if self.open(other.machine, end.machine):
                end.unacked_since = None
            if end.queue and not end.scheduled:
                self._schedule(end, self.world.now + self.world.between(1 * MS, RETRANSMIT_NS))

    # --- connecting

    def listen(self, address: str, machine: str, host: Host) -> None:
        self._listeners[address] = machine, host

    def is_listening(self, address: str) -> bool:
        return address in self._listeners

    def close_listeners(self, host: Host) -> None:
        """Close a host's listeners."""
        for address in [address for address, (_, owner) in self._listeners.items() if owner is host]:
            del self._listeners[address]

    def dial(self, host: Host, machine: str, address: str, target: str, purpose: str) -> End:
        """Start connecting to `address` on machine `target`. `connected` or `refused` follows."""
        timeout = CLIENT_TIMEOUT_NS if purpose == "client" else PEER_TIMEOUT_NS
        end = End(host, machine, address, timeout)
        until = self.world.now + DIAL_TIMEOUT_NS
        self.world.after(self.delay(machine, target), lambda: self._try_connect(end, target, purpose, until))
        return end

    def _try_connect(self, end: End, target: str, purpose: str, until: int) -> None:
        world = self.world
        if end.ended:
            return
        if world.now >= until:
            end.ended = True
            end.host.refused(end, by_host=False)
            return
        if not (self.open(end.machine, target) and self.open(target, end.machine)):
            world.after(world.between(100 * MS, S), lambda: self._try_connect(end, target, purpose, until))
            return
        listener = self._listeners.get(end.address)
        back = self.delay(target, end.machine)
        if listener is None:
            world.after(back, lambda: self._refuse(end))
            return
        machine, host = listener
        accepted = End(host, machine, end.machine, end.timeout_ns)
        accepted.other, end.other = end, accepted
        end.due_ns = accepted.due_ns = world.now + back
        self._ends[accepted] = self._ends[end] = None
        host.accepted(accepted, purpose)
        world.after(back, lambda: self._established(end))

    def _refuse(self, end: End) -> None:
        if not end.ended:
            end.ended = True
            end.host.refused(end, by_host=True)

    def _established(self, end: End) -> None:
        if not end.ended:
            end.host.connected(end)

    # --- bytes

    def send(self, end: End, data: bytes | None) -> None:
        """Queue bytes, or EOF for None."""
        if end.ended or end.other is None:
            return
        world = self.world
        due = max(world.now + self.delay(end.machine, end.other.machine), end.due_ns)
        end.due_ns = due
        end.queue.append((due, data))
        if data is not None:
            end.queued_bytes += len(data)
        if not end.scheduled:
            self._schedule(end, due)
        if (self.cuts or self.down or self.severed) and not self.open(end.other.machine, end.machine):
            self._unacknowledged(end)

    def send_slowly(self, end: End, data: bytes, takes_ns: int) -> None:
        """Send data in pieces over `takes_ns`."""
        pieces = min(len(data), takes_ns // PIECE_NS + 1)
        size = -(-len(data) // pieces)
        for at in range(0, len(data), size):
            end.due_ns = max(end.due_ns, self.world.now) + takes_ns // pieces
            self.send(end, data[at : at + size])

    def send_frame(self, end: End, frame: bytes) -> None:
        """Send a frame that may be lost, duplicated or reordered."""
        world = self.world
        if world.chance(self.frame_drop):
            return
        self.send(end, frame)
        if world.chance(self.frame_double):
            self.send(end, frame)
        queue = end.queue
        if len(queue) > 1 and queue[-2][1] not in (None, end.pinned) and world.chance(self.frame_reorder):
            (due, last), (before, former) = queue.pop(), queue.pop()
            queue.append((before, last))
            queue.append((due, former))

    def send_pinned(self, end: End, frame: bytes) -> None:
        """Send a frame that arrives before every later one, as on a real link."""
        end.pinned = frame
        self.send(end, frame)

    def buffered(self, end: End) -> int:
        """Bytes that the sender's kernel has not taken."""
        return max(0, end.queued_bytes - self.kernel_bytes)

    def stop_reading(self, end: End) -> None:
        """Stop delivering data and EOF to this end."""
        end.reads = False

    def resume_reading(self, end: End) -> None:
        """Resume delivery."""
        end.reads = True
        sender = end.other
        if sender is not None and sender.queue and not sender.scheduled:
            self._schedule(sender, max(self.world.now, sender.queue[0][0]))

    def _schedule(self, end: End, when: int) -> None:
        end.scheduled = True
        self.world.at(when, lambda: self._deliver(end))

    def _deliver(self, end: End) -> None:
        end.scheduled = False
        other = end.other
        if other is None or not end.queue:
            return
        if not self.open(end.machine, other.machine):
            self._unacknowledged(end)
            return
        if other.ended:
            end.queue.clear()
            end.queued_bytes = 0
            if self.open(other.machine, end.machine):
                self.world.after(self.delay(other.machine, end.machine), lambda: self._reset(end))
            return
        now = self.world.now
        queue = end.queue
        while queue and queue[0][0] <= now and other.reads and not other.ended:
            _, data = queue.popleft()
            if data is None:
                self._close(other, by_timeout=False)
            else:
                end.queued_bytes -= len(data)
                other.host.arrived(other, data)
        if not queue and end.when_empty is not None:
            done, end.when_empty = end.when_empty, None
            done()
        if end.ended and not queue:
            self._forget(end)
        elif queue and other.reads and not end.scheduled:
            self._schedule(end, queue[0][0])

    def _unacknowledged(self, end: End) -> None:
        if end.unacked_since is None:
            since = end.unacked_since = self.world.now
            self.world.after(end.timeout_ns, lambda: self._give_up(end, since))

    def _give_up(self, end: End, since: int) -> None:
        if end.unacked_since != since:
            return
        if end.ended:
            self._forget(end)
        else:
            other = end.other
            self._close(end, by_timeout=True)
            if other is not None and self.open(end.machine, other.machine):
                self._reset(other)

    def _reset(self, end: End) -> None:
        self._close(end, by_timeout=False)

    # --- closing

    def _close(self, end: End, *, by_timeout: bool) -> None:
        if not end.ended:
            self._forget(end)
            end.host.lost(end, by_timeout=by_timeout)

    def _forget(self, end: End) -> None:
        end.ended = True
        end.queue.clear()
        end.queued_bytes = 0
        self._ends.pop(end, None)

    def hang_up(self, end: End) -> None:
        """Close an end after its queued data. Its host gets no callback."""
        if end.ended:
            return
        if end.other is None:
            end.ended = True
            return
        self.send(end, None)
        end.ended = True

    def break_connection(self, end: End, *, silently: bool) -> None:
        """Break one connection as a NAT or firewall does: reset both ends, or drop all its bytes from now on."""
        if silently:
            self.down[NOWHERE] = None
            end.machine = NOWHERE
        elif end.other is not None:
            self._reset(end.other)
            self._reset(end)

    def drop_host(self, host: Host) -> None:
        """Close an exited process's listeners and connections."""
        self.close_listeners(host)
        for end in self.ends_of(host):
            self.hang_up(end)

    def ends_of(self, host: Host) -> list[End]:
        return [end for end in self._ends if end.host is host]
