"""What the clock gate reports about a peer."""

import msgspec


class ClockView(msgspec.Struct, frozen=True, kw_only=True):
    """A peer's clock status. Differences are the peer's value minus ours, and None means unknown."""

    verdict: str
    """One of `inside`, `outside` (provably beyond Δ/2), `unclear` (the error interval crosses Δ/2), `rate` (rates
    provably differ by more than rho) and `unknown` (no sample in the last 3 s).
    """
    difference_ns: int | None = None
    error_ns: int | None = None
    age_ns: int | None = None
    round_trip_ns: int | None = None
    rate_ppb: int | None = None
    """The estimated relative rate. Positive means that the peer's elapsed clock is faster."""
    rate_error_ppb: int | None = None
    reports_inside: bool | None = None
    """The peer's own gate state, if reported in the last 3 s."""
    steps: int = 0
    """The number of observed steps of the peer's wall clock."""
    last_step_ns: int = 0
    thrown_away: int = 0
    """Samples discarded because the round trip was slow or a clock stepped."""
