"""Simulated clients. They speak the wire protocol, sometimes incorrectly, and record a history in true time."""

from collections.abc import Callable, Sequence
from string import ascii_letters

from tests.sim.clients.behaviour import Behaviour
from tests.sim.clients.mistakes import draw_mistake, encode_mistake
from tests.sim.clients.session import TOP_BIT, Session
from tests.sim.history import LOST, History, Hold, Request
from tests.sim.network import End, Network
from tests.sim.world import MS, Clock, S, Violation, World
from ticketing.protocol import frames
from ticketing.protocol.handshake import READY

SILENT_NS = 10 * S
HANDSHAKE_NS = 3 * S
"""The time allowed from dialling to authentication, before trying the next address."""
LEADERLESS_MAX = 3
"""Seconds spent on a node that knows no leader. The real library connects to all nodes, so it never gets stuck."""
RETRIES_MAX = 64
LATE_MAX = 4
STAYS_NS = 1500 * MS
CONNECT_WITHIN_NS = 300 * MS
BACK_OFF_MAX_NS = 800 * MS


class Client:
    """One client process. `addresses` maps each node's client address to its machine."""

    def __init__(
        self,
        world: World,
        network: Network,
        clock: Clock,
        history: History,
        behaviour: Behaviour,
        addresses: dict[str, str],
        name: str,
        next_session: Callable[[], int],
        companions: Sequence[Client],
    ) -> None:
        self.world = world
        self.network = network
        self.clock = clock
        self.history = history
        self.behaviour = behaviour
        self.name = name
        self.alive = True
        self.grants = 0
        self._addresses = addresses
        self._next_address = world.rng.randrange(64)
        self._next_session = next_session
        self._companions = companions
        self._session: Session | None = None
        self._hint: str | None = None
        self._back_off_ns = 100 * MS
        self._to_cancel: list[tuple[int, bytes]] = []
        self._to_release: list[Hold] = []
        self._to_resend: list[Request] = []
        self._late: list[Request] = []
        """Answered cancels whose acquire will still arrive, on the next session."""
        self._former: str | None = None
        self._stays_until_ns = 0
        self._act_scheduled = False
        world.after(world.between(0, CONNECT_WITHIN_NS), self._connect)
        world.after(S, self._watch)

    @property
    def ready(self) -> bool:
        """Whether the client has an authenticated session."""
        return self._session is not None and self._session.ready

    @property
    def machine(self) -> str | None:
        """The machine that the client is connected or connecting to."""
        return None if self._session is None else self._addresses[self._session.address]

    # --- connecting

    def _connect(self) -> None:
        if not self.alive or self._session is not None:
            return
        world = self.world
        address, self._hint = self._hint, None
        if address not in self._addresses:
            addresses = list(self._addresses)
            address = addresses[self._next_address % len(addresses)]
            self._next_address += 1
        session = self._session = Session(self._next_session(), address)
        session.heard_ns = world.now
        self.history.nodes[session.number] = address
        session.end = self.network.dial(self, self.name, address, self._addresses[address], "client")
        session.end.io = session

    def accepted(self, end: End, purpose: str) -> None:
        raise AssertionError("clients accept no connections")

    def connected(self, end: End) -> None:
        pass

    def refused(self, end: End, *, by_host: bool) -> None:
        self._on_closed(end.io)

    def lost(self, end: End, *, by_timeout: bool) -> None:
        self._on_closed(end.io)

    def _disconnect(self, session: Session, hint: str | None) -> None:
        """Close the session from the client's side."""
        self._hint = hint
        self.network.hang_up(session.end)
        self._on_closed(session)

    def stop_listening(self) -> None:
        """Stop reading from the session, but keep sending."""
        session = self._session
        if self.alive and session is not None:
            self.world.say(self.name, "stops reading")
            self.network.stop_reading(session.end)

    def listen(self) -> None:
        """Resume reading."""
        session = self._session
        if self.alive and session is not None and not session.end.reads:
            self.world.say(self.name, "resumes reading")
            self.network.resume_reading(session.end)

    def wander(self) -> None:
        """Switch to another node, and wait there briefly for it to lead or to name a new leader."""
        session = self._session
        if self.alive and session is not None and session.ready:
            self._former = session.leader
            self._stays_until_ns = self.world.now + STAYS_NS
            self._disconnect(session, None)

    def _on_closed(self, session: object) -> None:
        if not isinstance(session, Session) or session is not self._session or not self.alive:
            return
        world = self.world
        self._session = None
        self.history.ended_sessions[session.number] = world.now
        for requests in session.open.values():
            for request in requests:
                request.answer = LOST
                request.answered_ns = world.now
                if request.op == "R":
                    self._to_release += (
                        hold
                        for hold in self.history.holds
                        if (hold.token, hold.key) == (request.ident, request.key)
                    )
                if request.op not in "AQ":
                    continue
                if self.behaviour.resend and world.rng.random() < self.behaviour.resend:
                    self._to_resend.append(request)
                elif world.chance(self.behaviour.cancel_lost):
                    self._to_cancel.append((request.ident, request.key))
        session.open.clear()
        del self._to_cancel[:-RETRIES_MAX]
        del self._to_resend[:-RETRIES_MAX]
        del self._to_release[:-RETRIES_MAX]
        self._back_off_ns = 100 * MS if session.ready else min(2 * self._back_off_ns, BACK_OFF_MAX_NS)
        wait = 1 * MS if self._hint is not None and session.ready else self._back_off_ns
        world.after(world.between(wait // 2, wait), self._connect)

    def _watch(self) -> None:
        if not self.alive:
            return
        self.world.after(S, self._watch)
        session = self._session
        if session is None:
            return
        session.leaderless = session.leaderless + 1 if session.ready and session.leader is None else 0
        silent_max_ns = SILENT_NS if session.ready else HANDSHAKE_NS
        if self.world.now - session.heard_ns > silent_max_ns or session.leaderless > LEADERLESS_MAX:
            self._disconnect(session, None)

    # --- requests

    def _act_soon(self) -> None:
        if not self._act_scheduled:
            self._act_scheduled = True
            self.world.after(self.world.between(*self.behaviour.think_ns), self._act)

    def _act(self) -> None:
        """Send the next request. If that is not possible, the next reply triggers another attempt."""
        self._act_scheduled = False
        session = self._session
        if not self.alive or session is None or not session.ready:
            return
        world, behaviour = self.world, self.behaviour
        if world.chance(behaviour.garbage):
            self._send_raw(session, world.rng.randbytes(world.rng.randrange(1, 40)))
            session.garbled = True
            self._act_soon()
            return
        if world.chance(behaviour.mistakes):
            self._make_mistake(session)
        if session.leads:
            self._catch_up(session)
        if len(session.open) >= behaviour.outstanding:
            return
        if session.leads or world.chance(behaviour.stray):
            self.acquire(session)
        elif session.leader == self._former and world.now < self._stays_until_ns:
            pass
        elif session.leader is not None and session.leader != session.own:
            self._disconnect(session, session.leader)
            return
        elif not behaviour.stray:
            return
        self._act_soon()

    def _catch_up(self, session: Session) -> None:
        """Send the requests that were waiting for a leader."""
        for owner, key in self._to_cancel:
            self._cancel(session, owner, key)
        self._to_cancel.clear()
        for hold in self._to_release:
            self._release(session, hold)
        self._to_release.clear()
        for request in self._to_resend:
            self._resend(session, request)
        self._to_resend.clear()
        while self._late and self._late[0].session != session.number:
            self._send_late_copy(session, self._late.pop(0))

    def acquire(self, session: Session) -> None:
        """Send a new acquire."""
        world, behaviour = self.world, self.behaviour
        key = b"%b-%d" % (behaviour.prefix, world.rng.randrange(behaviour.keys))
        wait = world.rng.choice(behaviour.waits)
        lease = world.rng.choice(behaviour.leases)
        owner = world.rng.getrandbits(63) | TOP_BIT
        if world.chance(behaviour.text_owners):
            owner = int.from_bytes(("é" + "".join(world.rng.choices(ascii_letters, k=6))).encode())
        if world.chance(behaviour.late_copies / 3):
            self._cancel(session, owner, key)  # The cancel has overtaken its acquire.
            return
        op = "A" if world.chance(behaviour.legacy) else "Q"
        request = Request(op, key, owner, session.number, world.now, wait=wait, lease=lease)
        encode = frames.encode_acquire if op == "A" else frames.encode_q
        self._send(session, request, "acquire", encode(wait, lease, owner, key))
        if world.chance(behaviour.cancel):
            # An immediate cancel races with the grant.
            delay_ns = world.rng.choice((0, world.between(0, wait * S)))
            world.after(delay_ns, lambda: self._cancel_if_open(session, request))

    def _resend(self, session: Session, lost: Request) -> None:
        """Repeat a request, as legacy clients do. Its lease counts from the first attempt."""
        left_ns = max(lost.sent_ns + lost.wait * S - self.world.now, 0)
        copy = Request(
            lost.op,
            lost.key,
            lost.ident,
            session.number,
            self.world.now,
            wait=-(-left_ns // S),
            lease=lost.lease,
        )
        copy.first_ns = lost.first_ns
        encode = frames.encode_acquire if copy.op == "A" else frames.encode_q
        self._send(session, copy, "acquire", encode(copy.wait, copy.lease, copy.ident, copy.key))
        copy.clock_ns = lost.clock_ns

    def _cancel_if_open(self, session: Session, request: Request) -> None:
        if request.answer is None and self._session is session and self.alive:
            self._cancel(session, request.ident, request.key)

    def _cancel(self, session: Session, owner: int, key: bytes) -> None:
        for hold in self.history.holds:
            if hold.request.ident == owner and hold.released_ns is None:
                hold.released_ns = self.world.now
        request = Request("C", key, owner, session.number, self.world.now)
        self._send(session, request, "cancel", frames.encode_cancel(owner, key))

    def _release(self, session: Session, hold: Hold) -> None:
        if hold.released_ns is None:
            hold.released_ns = self.world.now
        request = Request("R", hold.key, hold.token, session.number, self.world.now)
        self._send(session, request, "release", frames.encode_release(hold.token, hold.key))

    def release_for_another(self, hold: Hold) -> bool:
        """Release another client's lock. Return False if there is no session."""
        session = self._session
        if not self.alive or session is None or not session.ready:
            return False
        self._release(session, hold)
        return True

    def extend_for_another(self, hold: Hold) -> None:
        """Extend another client's lock."""
        session = self._session
        if self.alive and session is not None and session.ready and hold.released_ns is None:
            self._send_extend(session, hold)

    def _extend(self, hold: Hold) -> None:
        session = self._session
        if not self.alive or session is None or not session.ready or hold.released_ns is not None:
            return
        if self.world.chance(self.behaviour.elsewhere):
            self.world.rng.choice(self._companions).extend_for_another(hold)
            return
        self._send_extend(session, hold)

    def _make_mistake(self, session: Session) -> None:
        made = draw_mistake(self.world.rng, self.history)
        if made is not None:
            op, key, ident = made
            request = Request(op, key, ident, session.number, self.world.now, lease=int(op == "X"))
            kind, frame = encode_mistake(request)
            self._send(session, request, kind, frame)

    def _send_extend(self, session: Session, hold: Hold) -> None:
        lease = self.world.rng.choice((1, 2, 5))
        request = Request("X", hold.key, hold.token, session.number, self.world.now, lease=lease)
        self._send(session, request, "extend", frames.encode_extend(hold.token, lease, hold.key))

    def _send(self, session: Session, request: Request, kind: str, frame: bytes) -> None:
        request.clock_ns = self.clock.elapsed_ns()
        session.open.setdefault((request.ident, request.key, kind), []).append(request)
        self.history.add(request)
        if self.world.log is not None:
            self.world.say(self.name, "request", repr(request))
        self._send_raw(session, frame)

    def _send_raw(self, session: Session, data: bytes) -> None:
        self.network.send(session.end, data)

    # --- replies

    def arrived(self, end: End, data: bytes) -> None:
        session = end.io
        if not isinstance(session, Session) or session is not self._session or not self.alive:
            return
        session.heard_ns = self.world.now
        handshake = session.handshake
        if handshake is not None:
            answer = handshake.feed(data)
            if answer:
                self._send_raw(session, answer)
            if handshake.outcome is None:
                return
            if handshake.outcome != READY:
                self._disconnect(session, None)
                return
            session.handshake = None
            session.leader = handshake.leader
            session.own = handshake.banner.node_address if handshake.banner is not None else None
            data = handshake.rest
            self._act_soon()
        replies = session.decoder.feed(data)
        if session.decoder.problem is not None:
            raise Violation("malformed reply", f"{self.name}: {session.decoder.detail}")
        for opcode, token, owner, waited_ms, key in replies:
            if self._session is not session:
                return
            self._reply(session, chr(opcode), token, owner, waited_ms, key)

    def _reply(
        self, session: Session, opcode: str, token: int, owner: int, waited_ms: int, key: bytes
    ) -> None:
        self._act_soon()
        if opcode == "L":
            session.leader = key.decode()
        elif opcode in "ME":
            if opcode == "E" and key == b"bad_frame" and not self.behaviour.garbage:
                raise Violation("bad_frame", f"{self.name} sent none")
            self._disconnect(session, key.decode() if opcode == "M" else None)
        elif opcode in "AGTBV":
            self._answered(session, opcode, token, owner, waited_ms, key, "acquire")
        elif token & TOP_BIT:
            waits = (token, key, "acquire") in session.open
            self._answered(session, opcode, 0, token, 0, key, "cancel")
            if waits and not (opcode == "N" and session.garbled):
                # One reply answers both the cancel and the dequeued acquire. After garbage, `N` may mean it was
                # never queued.
                self._answered(session, "R", 0, token, 0, key, "acquire")
        elif opcode == "X":
            self._answered(session, opcode, token, token, 0, key, "extend")
        elif opcode == "R" or (token, key, "release") in session.open:
            self._answered(session, opcode, token, token, 0, key, "release")
        else:
            self._answered(session, opcode, token, token, 0, key, "extend")

    def _answered(
        self, session: Session, opcode: str, token: int, ident: int, waited_ms: int, key: bytes, kind: str
    ) -> None:
        requests = session.open.get((ident, key, kind))
        if requests is None and self.behaviour.garbage:
            self._disconnect(session, None)  # the garbage merged with the next frame
            return
        if requests is None:
            raise Violation("uncorrelated reply", f"{self.name}: {opcode} {ident:x} {key!r}")
        request = requests.pop(0)
        if not requests:
            del session.open[ident, key, kind]
        now = self.world.now
        request.answer = opcode
        request.answered_ns = now
        request.token = token
        request.waited_ms = waited_ms
        # `N` could answer either a release or an extension, so only the earlier one is known to have been read.
        extensions = (
            session.open.get((ident, key, "extend"), []) if (opcode, kind) == ("N", "release") else []
        )
        self.history.was_read(min((request, *extensions), key=lambda asked: asked.order), now)
        if self.world.log is not None:
            self.world.say(self.name, "reply", repr(request))
        if opcode in "AG":
            self._granted(request)
        elif kind == "cancel":
            self.history.on_cancel_answered(ident, key)
            if self.behaviour.late_copies and (ident, key, kind) not in session.open:
                if self.world.chance(self.behaviour.late_copies):
                    self._send_late_copy(session, request)
                else:
                    # A later leader knows of the cancel only through the log.
                    self._late = [*self._late[-LATE_MAX:], request]
        elif opcode == "V":
            session.leader = None
        elif opcode == "X":
            self._extended(session, request)

    def _send_late_copy(self, session: Session, cancel: Request) -> None:
        """Simulate a request from a closed session that arrives after its cancel."""
        sent = (
            one for one in reversed(self.history.requests) if one.op in "AQ" and one.ident == cancel.ident
        )
        former = next(sent, None)
        if former is None or former.session not in (cancel.session, session.number):
            wait, lease = (former.wait, former.lease) if former else (1, 1)
            copy = Request(
                "Q", cancel.key, cancel.ident, session.number, self.world.now, wait=wait, lease=lease
            )
            self._send(session, copy, "acquire", frames.encode_q(wait, lease, copy.ident, copy.key))

    def _granted(self, request: Request) -> None:
        world, behaviour = self.world, self.behaviour
        read_ns = self.clock.elapsed_ns()
        waited_ns = request.waited_ms * MS
        end_ns = request.clock_ns + (request.lease * S + waited_ns) * 998 // 1000
        end_ns = min(end_ns, read_ns + request.lease * S * 998 // 1000)
        hold = Hold(request, request.token, world.now, self.clock.true_ns(end_ns))
        self.history.holds.append(hold)
        self.grants += 1
        if (request.ident, request.key) in self._to_cancel or self._is_cancelling(request):
            hold.released_ns = world.now
            return
        if world.chance(behaviour.abandon):
            return
        keep_ns = world.between(*behaviour.hold_ns)
        if world.chance(behaviour.late):
            keep_ns = request.lease * S + world.between(-10 * MS, 200 * MS)
        if world.chance(behaviour.extend):
            if request.lease < 30 and world.chance(0.5):
                # Hold beyond the original lease, relying on the extension.
                keep_ns = request.lease * S + world.between(0, 2 * S)
            world.after(world.between(0, request.lease * S), lambda: self._extend(hold))
            for _ in range(behaviour.extend_times - 1):
                world.after(int(keep_ns * world.rng.random()), lambda: self._extend(hold))
        world.after(max(keep_ns, 0), lambda: self._done(hold))

    def _is_cancelling(self, request: Request) -> bool:
        session = self._session
        return session is not None and (request.ident, request.key, "cancel") in session.open

    def _done(self, hold: Hold) -> None:
        if not self.alive:
            return
        if hold.released_ns is None:
            session = self._session
            if self.world.chance(self.behaviour.elsewhere) and self.world.rng.choice(
                self._companions
            ).release_for_another(hold):
                return
            if session is not None and session.ready and (session.leads or self.world.chance(0.2)):
                self._release(session, hold)
                if self.world.chance(0.05):
                    self._release(session, hold)
            else:
                hold.released_ns = self.world.now
                self._to_release.append(hold)

    def _extended(self, session: Session, request: Request) -> None:
        earliest = request.clock_ns
        for other in session.open.get((request.ident, request.key, "extend"), ()):
            earliest = min(earliest, other.clock_ns)
        for hold in reversed(self.history.holds):
            if hold.token == request.ident and hold.key == request.key:
                until_ns = self.clock.true_ns(earliest + request.lease * S * 998 // 1000)
                hold.until_ns = max(hold.until_ns, until_ns)
                return

    # --- shutdown

    def vanish(self, *, power: bool) -> None:
        """Kill the client's process, or with `power` its machine."""
        if self.alive:
            self.alive = False
            self.world.say(self.name, "power off" if power else "vanish")
            if self._session is not None:
                self.history.ended_sessions[self._session.number] = self.world.now
            if power:
                self.network.power_off(self.name)
            self.network.drop_host(self)

    def unanswered(self, before_ns: int) -> Request | None:
        """Return a request on the open session whose reply was due before `before_ns`."""
        session = self._session
        if session is None or not session.ready or not self.alive or session.garbled:
            return None
        for requests in session.open.values():
            for request in requests:
                if request.sent_ns + request.wait * S < before_ns:
                    return request
        return None
