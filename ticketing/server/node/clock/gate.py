"""The clock gate: grants are allowed only while this node's clocks agree with a majority.

Every node probes each peer about once a second. Decisions are made on use, from samples of the last 3 s and this
node's current clocks. The caller samples those with `read_together` once per iteration, after its stall check.
Peers are keyed by incarnation, so samples from before a process became a member remain valid.

A peer is *inside* if its wall clock is provably within Δ/2 of ours, so an unknown offset counts as outside. An
unknown clock rate does not: the gate closes only when two rates provably differ by more than rho. See
design/specification.md#clocks.

Invariant: a step of our wall clock closes the gate at once, and only samples that agree with the new time open it.
A `recheck` fetches those samples sooner. It never counts a peer.
"""

from collections.abc import Callable, Sequence
from typing import Final, NamedTuple

from ticketing.common.units import MS, NEVER_NS, SECOND
from ticketing.server.node.clock.messages import ClockProbe, ClockReply
from ticketing.server.node.clock.samples import READING_ERROR_NS, SAMPLE_VALID_NS, PeerClock
from ticketing.server.node.clock.view import ClockView
from ticketing.server.raft.quorum import majority
from ticketing.server.raft.types import Member

PROBE_EVERY_NS = 1 * SECOND
PROBE_AGAIN_NS = 250 * MS
"""The retry interval while there is no valid sample."""

RECHECK_NS = 250 * MS
"""How long a recheck may take. A leader defers requests meanwhile, so this must stay well below a second."""

PEERS_MAX = 32
"""The number of incarnations remembered. The least recently sampled one is evicted."""

STEP_MIN_NS = 1 * MS
"""The smallest jump of our wall clock between iterations that counts as a step."""

_READ_TOGETHER_TRIES: Final = 10_000
"""At least a second of attempts. A machine that is interrupted in every one cannot tell the time."""
SOURCE_PENDING = "chrony: no response yet"
"""The source's detail until its first verdict."""


class ClocksApartError(Exception):
    """The wall and elapsed clocks could not be read close enough together."""


class _CachedOpen(NamedTuple):
    """A cached "open" result and the range in which it is valid. A closed gate is never cached.

    Invariant: for this member, these voters and this Δ, the gate is open at every reading up to `until_ns` whose
    wall time minus elapsed time is within `low_ns`..`high_ns`. The cache therefore never hides a step or an expired
    sample. Any change to the samples or the external source clears it.
    """

    me: Member
    voters: tuple[Member, ...]
    outgoing: tuple[Member, ...]
    delta_ns: int
    until_ns: int
    low_ns: int
    high_ns: int


class ClockGate:
    """Clock samples of all peers and the decisions based on them. Times are nanoseconds; `wall_ns` is Unix time."""

    __slots__ = (
        "_last_now_ns",
        "_last_wall_ns",
        "_open",
        "_peers",
        "delta_ns",
        "last_step_ns",
        "source_detail",
        "source_error_ratio",
        "source_lost",
        "source_synchronised",
        "steps",
    )

    def __init__(self, delta_ns: int) -> None:
        self.delta_ns = delta_ns
        """Δ, the allowed clock difference. It is replaced by the domain's value when this process joins."""
        self._peers: dict[int, PeerClock] = {}
        self._open: _CachedOpen | None = None
        self.source_synchronised: bool | None = None
        """The status from chrony, or None if it is not configured or has not answered."""
        self.source_detail = ""
        self.source_lost: bool | None = None
        self.source_error_ratio: float | None = None
        """This and `source_lost` are only for reports."""
        self.steps = 0
        """The number of observed steps of our wall clock."""
        self.last_step_ns = 0
        self._last_now_ns: int | None = None
        self._last_wall_ns = 0

    # --- peers and probes

    def watch(self, peer: int, now_ns: int) -> None:
        """Start probing a newly linked peer, at once unless a valid sample exists."""
        clock = self._peers.get(peer)
        if clock is None:
            self._open = None
            if len(self._peers) >= PEERS_MAX:
                del self._peers[min(self._peers, key=self._sampled_ns)]
            self._peers[peer] = PeerClock(now_ns)
        elif clock.sampled_ns is None or now_ns - clock.sampled_ns > SAMPLE_VALID_NS:
            clock.probe_due_ns = now_ns

    def hurry(self, peer: int, now_ns: int) -> None:
        """Make a watched peer's next probe due now."""
        if peer in self._peers:
            self._peers[peer].probe_due_ns = now_ns

    def forget(self, peer: int) -> None:
        """Stop probing a peer and drop its samples."""
        self._open = None
        self._peers.pop(peer, None)

    def due(self, now_ns: int) -> list[int]:
        """Return the peers to probe now."""
        return [peer for peer, clock in self._peers.items() if clock.probe_due_ns <= now_ns]

    def next_due_ns(self) -> int | None:
        """Return the time of the next probe, or None if there are no peers."""
        return min((clock.probe_due_ns for clock in self._peers.values()), default=None)

    def probe(self, peer: int, now_ns: int, wall_ns: int, inside: bool | None) -> ClockProbe:
        """Build a probe from current clock readings. `inside` is our own gate state."""
        clock = self._peers[peer]
        clock.probe_sent_ns = now_ns
        clock.probe_wall_ns = wall_ns
        # Wait at least as long as the slowest acceptable reply, or this probe's reply could be superseded. Repeat
        # the first probe soon, because it often arrives before the peer has a link to reply on.
        every_ns = PROBE_AGAIN_NS if clock.sampled_ns is None else PROBE_EVERY_NS
        clock.probe_due_ns = now_ns + max(every_ns, self._round_trip_max_ns)
        return ClockProbe(now_ns, inside)

    def answer(
        self, peer: int, probe: ClockProbe, received_ns: int, received_wall_ns: int, now_ns: int, wall_ns: int
    ) -> ClockReply:
        """Build the reply to a probe from our clocks at its receipt and now.

        The same readings may be passed for both. The processing time then counts as network delay.
        """
        self.peer_reported(peer, probe.inside, received_ns)
        if peer in self._peers:
            self._peers[peer].reported_response_ms = probe.response_ms
        return ClockReply(
            probe.sent_ns, received_ns, received_wall_ns, now_ns, wall_ns, bool(self.source_synchronised)
        )

    def reply(self, peer: int, reply: ClockReply, now_ns: int, wall_ns: int) -> str | None:
        """Record a reply received at these clock readings. Return why it was discarded, or None."""
        clock = self._peers.get(peer)
        if clock is None:
            return "not_awaited"
        self._open = None
        clock.response_times.add(reply.sent_ns, now_ns)
        refusal = clock.take(reply, now_ns, wall_ns, self._round_trip_max_ns)
        if refusal is None:
            clock.probe_due_ns = max(clock.probe_due_ns, reply.sent_ns + PROBE_EVERY_NS)
        elif refusal != "not_awaited" and clock.difference(now_ns, wall_ns) is None:
            clock.probe_due_ns = min(clock.probe_due_ns, now_ns + PROBE_AGAIN_NS)
        return refusal

    @property
    def _round_trip_max_ns(self) -> int:
        """The slowest acceptable round trip: Δ/2, capped so that the next sample arrives before this one expires."""
        return min(self.delta_ns // 2, PROBE_EVERY_NS)

    def peer_reported(self, peer: int, inside: bool | None, now_ns: int) -> None:
        """Record a peer's own gate state, which stays valid for 3 s."""
        clock = self._peers.get(peer)
        if clock is not None:
            clock.reported_inside = inside
            clock.reported_ns = now_ns

    # --- our own clocks

    def set_source_status(self, synchronised: bool | None, detail: str = "") -> None:
        """Record chrony's status. An unsynchronised clock closes the gate."""
        self._open = None
        self.source_synchronised = synchronised
        self.source_detail = detail

    def recheck(self, now_ns: int, wall_ns: int) -> bool:
        """Make a probe due for each peer that a step of our wall clock has put outside. Return whether there is one.

        Nodes on one host step together, so their new samples show that they still agree.
        """
        stepped = [
            clock
            for clock in self._peers.values()
            if abs(wall_ns - now_ns - clock.own_offset_ns) > STEP_MIN_NS
            and self._inside(clock, now_ns, now_ns + clock.own_offset_ns)
            and not self._inside(clock, now_ns, wall_ns)
        ]
        for clock in stepped:
            clock.own_offset_ns = wall_ns - now_ns
            clock.probe_due_ns, clock.recheck_until_ns = now_ns, now_ns + RECHECK_NS
        return bool(stepped)

    def rechecking(self, now_ns: int) -> bool:
        """Return whether a recheck still awaits a sample, so that a closed gate may be about to open."""
        return any(now_ns < clock.recheck_until_ns for clock in self._peers.values())

    def observe(self, now_ns: int, wall_ns: int) -> int:
        """Return the size of our wall clock's step since the last call, or 0. Call this once per iteration.

        This is only for reporting, since the gate notices steps itself. Slewing below 1 ms per second is not a
        step.
        """
        last_ns = self._last_now_ns
        self._last_now_ns = now_ns
        moved_ns = wall_ns - self._last_wall_ns
        self._last_wall_ns = wall_ns
        if last_ns is None:
            return 0
        passed_ns = now_ns - last_ns
        step_ns = moved_ns - passed_ns
        if abs(step_ns) <= STEP_MIN_NS + passed_ns // 1000:
            return 0
        self.steps += 1
        self.last_step_ns = step_ns
        return step_ns

    # --- decisions

    def gate(
        self, now_ns: int, wall_ns: int, me: Member, voters: Sequence[Member], outgoing: Sequence[Member] = ()
    ) -> bool:
        """Return whether a majority of the voters is inside, counting `me` if it is a voter.

        A joint configuration needs both majorities. A follower reports this result to its peers.
        """
        known = self._open
        if (
            known is not None
            and now_ns <= known.until_ns
            and known.low_ns <= wall_ns - now_ns <= known.high_ns
            and known.voters == voters
            and known.outgoing == outgoing
            and known.me == me
            and known.delta_ns == self.delta_ns
        ):
            return True
        if self.source_synchronised is False:
            return False
        counted: list[PeerClock] = []
        if not self._majority_inside(now_ns, wall_ns, me, voters, counted):
            return False
        if outgoing and not self._majority_inside(now_ns, wall_ns, me, outgoing, counted):
            return False
        slack_ns = min((clock.slack_ns(now_ns, wall_ns, self.delta_ns // 2) for clock in counted), default=0)
        if counted and slack_ns > 0:
            self._open = _CachedOpen(
                me,
                tuple(voters),
                tuple(outgoing),
                self.delta_ns,
                min(clock.valid_until_ns for clock in counted),
                wall_ns - now_ns - slack_ns,
                wall_ns - now_ns + slack_ns,
            )
        return True

    def _majority_inside(
        self, now_ns: int, wall_ns: int, me: Member, voters: Sequence[Member], counted: list[PeerClock]
    ) -> bool:
        """Check one voter set, and append the clocks that were counted to `counted`."""
        missing = majority(len(voters))
        for voter in voters:
            if voter != me:
                clock = self._peers.get(voter.incarnation)
                if clock is None or not self._inside(clock, now_ns, wall_ns):
                    continue
                counted.append(clock)
            missing -= 1
            if missing == 0:
                return True
        return False

    def _inside(self, clock: PeerClock, now_ns: int, wall_ns: int) -> bool:
        measured = clock.difference(now_ns, wall_ns)
        if measured is None:
            return False
        difference_ns, error_ns = measured
        return abs(difference_ns) + error_ns <= self.delta_ns // 2 and clock.rate_outside(now_ns) is not True

    def agrees(self, peer: int, now_ns: int, wall_ns: int) -> bool:
        """Return whether a peer counts for our gate now."""
        clock = self._peers.get(peer)
        return clock is not None and self._inside(clock, now_ns, wall_ns)

    def within_delta(self, peer: int, now_ns: int, wall_ns: int) -> bool | None:
        """Return whether a peer's wall clock is provably within Δ (not Δ/2) of ours, for bootstrap.

        Return None if there is no valid sample or its error interval crosses Δ.
        """
        clock = self._peers.get(peer)
        measured = None if clock is None else clock.difference(now_ns, wall_ns)
        if measured is None:
            return None
        difference_ns, error_ns = measured
        if abs(difference_ns) + error_ns <= self.delta_ns:
            return True
        return False if abs(difference_ns) - error_ns > self.delta_ns else None

    def may_date_tokens(self, now_ns: int, wall_ns: int) -> bool:
        """Return whether a fencing token may be taken from our wall clock. One that is dated ahead stays so for good.

        An approved peer within Δ stands in for our own chrony check, so that one broken daemon blocks no bootstrap.
        """
        return self.source_synchronised is not False or any(
            clock.synchronised and self.within_delta(peer, now_ns, wall_ns)
            for peer, clock in self._peers.items()
        )

    def rate_proved_wrong(
        self, now_ns: int, me: Member, voters: Sequence[Member], outgoing: Sequence[Member] = ()
    ) -> bool:
        """Return whether our clock rate provably differs by more than rho from a majority of the voters.

        In a joint configuration either majority suffices. A leader expires no lease while this is true.
        """
        return self._rate_against(now_ns, me, voters) or self._rate_against(now_ns, me, outgoing)

    def _rate_against(self, now_ns: int, me: Member, voters: Sequence[Member]) -> bool:
        against = 0
        for voter in voters:
            clock = self._peers.get(voter.incarnation)
            if clock is not None and voter != me and clock.rate_outside(now_ns) is True:
                against += 1
        return against >= majority(len(voters))

    def healthier_voters(
        self, now_ns: int, wall_ns: int, me: Member, voters: Sequence[Member], outgoing: Sequence[Member] = ()
    ) -> tuple[Member, ...]:
        """If our own clock is the outlier, return the voters that could take over leadership, best first.

        That requires our gate to be closed while a majority without us (both majorities, if joint) reports open
        gates. Each of them needs a fresh sample, unless chrony says that we are unsynchronised, because missing
        data must not move leadership. Some of them may still be inside from our point of view.
        """
        if self.gate(now_ns, wall_ns, me, voters, outgoing):
            return ()
        agreeing = [voter for voter in voters if self._agrees_without_us(voter, now_ns, wall_ns, me)]
        if len(agreeing) < majority(len(voters)):
            return ()
        if outgoing:
            others = sum(self._agrees_without_us(voter, now_ns, wall_ns, me) for voter in outgoing)
            if others < majority(len(outgoing)):
                return ()
        # Prefer distant voters. One close to us could be the next outlier, and leadership would move again.
        agreeing.sort(key=lambda voter: self._inside(self._peers[voter.incarnation], now_ns, wall_ns))
        return tuple(agreeing)

    def _agrees_without_us(self, voter: Member, now_ns: int, wall_ns: int, me: Member) -> bool:
        clock = self._peers.get(voter.incarnation)
        if voter == me or clock is None or self._reported(clock, now_ns) is not True:
            return False
        return self.source_synchronised is False or clock.difference(now_ns, wall_ns) is not None

    # --- reports

    def response_ns(self, peer: int, now_ns: int) -> int | None:
        """Return how long a peer usually takes to answer a probe, if that is known."""
        clock = self._peers.get(peer)
        return None if clock is None else clock.response_times.usual_ns(now_ns)

    def response_times_ms(self, now_ns: int) -> dict[int, float]:
        """Return each measured peer's response time. Until it has a usual one, its latest round trip stands in."""
        times_ms = {}
        for peer, clock in self._peers.items():
            usual_ns = clock.response_times.usual_ns(now_ns)
            if usual_ns is not None:
                times_ms[peer] = usual_ns / MS
            elif clock.sampled_ns is not None:
                times_ms[peer] = clock.round_trip_ns / MS
        return times_ms

    def reported_times_ms(self, peer: int, now_ns: int) -> dict[int, float]:
        """Return a peer's own `response_times_ms`, if it has reported them in the last 3 s."""
        clock = self._peers.get(peer)
        fresh = clock is not None and now_ns - clock.reported_ns <= SAMPLE_VALID_NS
        return clock.reported_response_ms if clock is not None and fresh else {}

    def verdicts(self, now_ns: int, wall_ns: int) -> dict[int, ClockView]:
        """Return the status of every watched peer, by incarnation."""
        return {peer: self._view(clock, now_ns, wall_ns) for peer, clock in self._peers.items()}

    def _view(self, clock: PeerClock, now_ns: int, wall_ns: int) -> ClockView:
        measured = clock.difference(now_ns, wall_ns)
        rate = clock.rate(now_ns)
        return ClockView(
            verdict=self._verdict(clock, now_ns, measured),
            difference_ns=None if measured is None else measured[0],
            error_ns=None if measured is None else measured[1],
            age_ns=None if clock.sampled_ns is None else now_ns - clock.sampled_ns,
            round_trip_ns=None if clock.sampled_ns is None else clock.round_trip_ns,
            rate_ppb=None if rate is None else (rate[0] + rate[1]) // 2,
            rate_error_ppb=None if rate is None else (rate[1] - rate[0] + 1) // 2,
            reports_inside=self._reported(clock, now_ns),
            steps=clock.steps,
            last_step_ns=clock.step_ns,
            thrown_away=clock.thrown_away,
        )

    def _verdict(self, clock: PeerClock, now_ns: int, measured: tuple[int, int] | None) -> str:
        if measured is None:
            return "unknown"
        difference_ns, error_ns = measured
        if abs(difference_ns) - error_ns > self.delta_ns // 2:
            return "outside"
        if abs(difference_ns) + error_ns > self.delta_ns // 2:
            return "unclear"
        return "rate" if clock.rate_outside(now_ns) is True else "inside"

    @staticmethod
    def _reported(clock: PeerClock, now_ns: int) -> bool | None:
        return clock.reported_inside if now_ns - clock.reported_ns <= SAMPLE_VALID_NS else None

    def _sampled_ns(self, peer: int) -> int:
        sampled_ns = self._peers[peer].sampled_ns
        return -NEVER_NS if sampled_ns is None else sampled_ns


def read_together(
    elapsed_ns: Callable[[], int], wall_ns: Callable[[], int], before_ns: int | None = None
) -> tuple[int, int]:
    """Return (elapsed, wall) readings that are less than READING_ERROR_NS apart.

    `before_ns` is an existing elapsed reading, which is reused if it is recent enough.

    Raises:
        ClocksApartError: No attempt met the bound, on which every clock comparison depends.

    """
    for _ in range(_READ_TOGETHER_TRIES):
        if before_ns is None:
            before_ns = elapsed_ns()
        wall = wall_ns()
        if elapsed_ns() - before_ns < READING_ERROR_NS:
            return before_ns, wall
        before_ns = None
    raise ClocksApartError(
        f"{_READ_TOGETHER_TRIES} readings of both clocks each took longer than {READING_ERROR_NS} ns"
    )
