"""Measurements of one peer's wall-clock offset and elapsed-clock rate.

A sample relates the peer's wall clock to our *elapsed* clock. Our wall clock enters only when the sample is used,
so a local step shows at the next use.

On our elapsed clock, the peer replied no earlier than our send time plus its processing time, and no later than our
receive time. The midpoint of that interval is the estimate, and half its width is the error.
"""

from collections import deque
from typing import Final, NamedTuple

from ticketing.common.units import MS, SECOND
from ticketing.server.node.clock.messages import ClockReply
from ticketing.server.node.clock.response_times import ResponseTimes

PPB = 1_000_000_000
"""Rates are relative and in parts per billion."""

RHO_PPB = 1_000_000
"""rho = 0.1 %, the largest assumed rate error of an elapsed clock."""

SAMPLE_VALID_NS = 3 * SECOND
DRIFT_PPB = 1_000_000
"""A sample's error grows by 1 ms per second."""

DISAGREEMENT_MAX_NS = 1 * MS
"""A sample is discarded if either side's wall and elapsed clocks diverged by more than this during it."""

READING_ERROR_NS: Final = 100_000
"""Bounds both the error of an elapsed reading and its distance from the paired wall reading.

One allowance covers both because they have opposite signs. An elapsed reading can only lag, since suspend time is
discovered late and never taken back, which overstates a difference. The later wall reading understates it.
"""

RATE_WINDOW_NS = 60 * SECOND
_RATE_SAMPLES_MAX = 64
_TIME_MAX = 1 << 63


class _RateSample(NamedTuple):
    """The peer's elapsed time at some moment between `low_ns` and `high_ns` on our elapsed clock."""

    peer_ns: int
    low_ns: int
    high_ns: int


class PeerClock:
    """One peer's clock measurements. A positive difference means that the peer is ahead."""

    __slots__ = (
        "_error_ns",
        "_offset_ns",
        "_rate_samples",
        "own_offset_ns",
        "probe_due_ns",
        "probe_sent_ns",
        "probe_wall_ns",
        "rate_high_ppb",
        "rate_low_ppb",
        "recheck_until_ns",
        "reported_inside",
        "reported_ns",
        "reported_response_ms",
        "response_times",
        "round_trip_ns",
        "sampled_ns",
        "step_ns",
        "steps",
        "synchronised",
        "thrown_away",
    )

    def __init__(self, now_ns: int) -> None:
        self.probe_due_ns = now_ns
        self.probe_sent_ns: int | None = None
        """Identifies the outstanding probe. Replies to other probes are ignored."""
        self.probe_wall_ns = 0
        self.sampled_ns: int | None = None
        """When the newest sample's probe was sent, which is where the sample's age starts."""
        self._offset_ns = 0
        """The peer's wall time minus our elapsed time."""
        self._error_ns = 0
        self.own_offset_ns = 0
        """Our own wall time minus our elapsed time, at the newest sample or recheck."""
        self.recheck_until_ns = 0
        """After a step of our wall clock: how long the next sample is worth waiting for."""
        self.round_trip_ns = 0
        self.response_times = ResponseTimes()
        self._rate_samples: deque[_RateSample] = deque(maxlen=_RATE_SAMPLES_MAX)
        self.rate_low_ppb: int | None = None
        """Bounds on the peer's relative rate; None until two samples are far enough apart."""
        self.rate_high_ppb: int | None = None
        self.reported_inside: bool | None = None
        """The gate state that the peer reported at `reported_ns`."""
        self.reported_ns = 0
        self.reported_response_ms: dict[int, float] = {}
        """The response times that the peer reported then."""
        self.steps = 0
        """The number of samples that contradicted their predecessor, which means that the wall clock stepped."""
        self.step_ns = 0
        """The size of the latest step; positive is forwards."""
        self.thrown_away = 0
        self.synchronised = False
        """The peer's chrony check approved of the wall clock that the newest sample shows."""

    # --- measuring

    def take(self, reply: ClockReply, now_ns: int, wall_ns: int, round_trip_max_ns: int) -> str | None:
        """Turn a reply received at `now_ns` into a sample. Return why it was discarded, or None."""
        sent_ns = self.probe_sent_ns
        if sent_ns is None or reply.sent_ns != sent_ns:
            return "not_awaited"
        self.probe_sent_ns = None
        refusal = self._refusal(reply, sent_ns, now_ns, wall_ns, round_trip_max_ns)
        if refusal is not None:
            self.thrown_away += 1
            return refusal
        took_ns = reply.replied_ns - reply.received_ns
        # The peer's clock may be faster than ours by twice rho, so count only the time that certainly passed.
        took_ns -= took_ns // 500
        low_ns = min(sent_ns + took_ns, now_ns)
        wall_moved_ns = reply.replied_wall_ns - reply.received_wall_ns
        error_ns = (now_ns - low_ns + 1) // 2 + READING_ERROR_NS
        error_ns += abs(wall_moved_ns - (reply.replied_ns - reply.received_ns))
        offset_ns = reply.replied_wall_ns - (low_ns + now_ns) // 2
        self._note_step(offset_ns, error_ns, sent_ns)
        self._offset_ns = offset_ns
        self._error_ns = error_ns
        self.sampled_ns = sent_ns
        self.own_offset_ns, self.recheck_until_ns = wall_ns - now_ns, 0
        self.synchronised = reply.synchronised
        self.round_trip_ns = now_ns - low_ns
        self._update_rate(
            _RateSample(reply.replied_ns, low_ns - 2 * READING_ERROR_NS, now_ns + 2 * READING_ERROR_NS),
            now_ns,
        )
        return None

    def _refusal(
        self, reply: ClockReply, sent_ns: int, now_ns: int, wall_ns: int, round_trip_max_ns: int
    ) -> str | None:
        took_ns = reply.replied_ns - reply.received_ns
        total_ns = now_ns - sent_ns
        # No working clock reports more than 63 bits, or a processing time longer than the round trip.
        if not (0 <= reply.replied_wall_ns < _TIME_MAX and -_TIME_MAX < reply.replied_ns < _TIME_MAX):
            return "malformed"
        if took_ns < 0 or took_ns - took_ns // 500 > total_ns + 2 * READING_ERROR_NS:
            return "malformed"
        if total_ns - (took_ns - took_ns // 500) > round_trip_max_ns:
            return "round_trip"
        if abs(reply.replied_wall_ns - reply.received_wall_ns - took_ns) > DISAGREEMENT_MAX_NS:
            return "peer_wall_moved"
        if abs(wall_ns - self.probe_wall_ns - total_ns) > DISAGREEMENT_MAX_NS:
            return "own_wall_moved"
        return None

    def _note_step(self, offset_ns: int, error_ns: int, sent_ns: int) -> None:
        if self.sampled_ns is None:
            return
        moved_ns = offset_ns - self._offset_ns
        tolerance_ns = error_ns + self._error_ns + _drift(sent_ns - self.sampled_ns)
        if abs(moved_ns) > tolerance_ns:
            self.steps += 1
            self.step_ns = moved_ns
            # The peer's report predates its step. If two peers step in the same second, their stale reports must
            # not make the leader transfer leadership to one of them.
            self.reported_inside = None

    # --- the wall clock

    def difference(self, now_ns: int, wall_ns: int) -> tuple[int, int] | None:
        """Return (peer's wall time minus ours, error), or None if there is no sample from the last 3 s."""
        sampled_ns = self.sampled_ns
        if sampled_ns is None or now_ns - sampled_ns > SAMPLE_VALID_NS:
            return None
        return self._offset_ns + now_ns - wall_ns, self._error_ns + _drift(now_ns - sampled_ns)

    @property
    def valid_until_ns(self) -> int:
        """When the newest sample expires."""
        assert self.sampled_ns is not None
        return self.sampled_ns + SAMPLE_VALID_NS

    def slack_ns(self, now_ns: int, wall_ns: int, limit_ns: int) -> int:
        """Return how far our wall clock can move before difference plus error might exceed `limit_ns`.

        The result holds until the sample expires. It is negative if ageing alone can exceed the limit.
        """
        assert self.sampled_ns is not None
        difference_ns = abs(self._offset_ns + now_ns - wall_ns)
        return limit_ns - difference_ns - self._error_ns - _drift(SAMPLE_VALID_NS)

    # --- the elapsed clock's rate

    def _update_rate(self, sample: _RateSample, now_ns: int) -> None:
        samples = self._rate_samples
        samples.append(sample)
        while len(samples) > 1 and samples[0].low_ns < now_ns - RATE_WINDOW_NS:
            samples.popleft()
        third_ns = (samples[-1].low_ns - samples[0].low_ns) // 3
        early_until_ns, late_from_ns = samples[0].low_ns + third_ns, samples[-1].low_ns - third_ns
        early = min((b for b in samples if b.low_ns <= early_until_ns), key=_width)
        late = min((b for b in samples if b.low_ns >= late_from_ns), key=_width)
        least_ns, most_ns = late.low_ns - early.high_ns, late.high_ns - early.low_ns
        if least_ns <= 0:
            self.rate_low_ppb = self.rate_high_ppb = None
            return
        passed_ns = late.peer_ns - early.peer_ns
        self.rate_low_ppb = passed_ns * PPB // most_ns - PPB
        self.rate_high_ppb = -(-passed_ns * PPB // least_ns) - PPB

    def rate(self, now_ns: int) -> tuple[int, int] | None:
        """Return (low, high) bounds on the peer's relative rate in ppb, or None without a sample in 60 s."""
        if self.rate_low_ppb is None or self.rate_high_ppb is None or self.sampled_ns is None:
            return None
        if now_ns - self.sampled_ns > RATE_WINDOW_NS:
            return None
        return self.rate_low_ppb, self.rate_high_ppb

    def rate_outside(self, now_ns: int) -> bool | None:
        """Return whether the rates differ by more than rho, or None if the samples cannot tell."""
        rate = self.rate(now_ns)
        if rate is None:
            return None
        low_ppb, high_ppb = rate
        if low_ppb > RHO_PPB or high_ppb < -RHO_PPB:
            return True
        if low_ppb >= -RHO_PPB and high_ppb <= RHO_PPB:
            return False
        return None


def _drift(age_ns: int) -> int:
    return age_ns // (PPB // DRIFT_PPB) + 1


def _width(sample: _RateSample) -> int:
    return sample.high_ns - sample.low_ns
