"""How long a peer usually takes to answer our clock probes. It orders successors, and names a slow leader."""

from collections import deque

from ticketing.common.units import SECOND

SAMPLES_MAX = 60
"""About a minute of probes."""
SAMPLES_MIN = 20
BURST_SAMPLES = 10
"""The slowest run of this many samples is left out, so that one stall or one short rush does not count."""
SILENCE_NS = 10 * SECOND
"""After this time without a reply, the samples no longer describe the peer."""


class ResponseTimes:
    """The latest response times of one peer, including the replies that came too late to measure its clock."""

    def __init__(self) -> None:
        self._samples_ns: deque[int] = deque(maxlen=SAMPLES_MAX)
        self._replied_ns: int | None = None

    def add(self, sent_ns: int, now_ns: int) -> None:
        """Record a reply that arrives now, to the probe that we sent at `sent_ns`."""
        if sent_ns > now_ns:
            return
        # All probes that waited through one stall are answered together, and count once.
        if self._replied_ns is not None and sent_ns < self._replied_ns:
            return
        self._replied_ns = now_ns
        self._samples_ns.append(now_ns - sent_ns)

    def usual_ns(self, now_ns: int) -> int | None:
        """Return the mean outside the slowest burst, or None if the peer is new or silent.

        A median would hide packet loss and CPU quotas, which delay only some of the replies.
        """
        if self._replied_ns is None or now_ns - self._replied_ns > SILENCE_NS:
            return None
        samples = list(self._samples_ns)
        if len(samples) < SAMPLES_MIN:
            return None
        burst_ns = max(sum(samples[start : start + BURST_SAMPLES]) for start in range(len(samples)))
        return (sum(samples) - burst_ns) // (len(samples) - BURST_SAMPLES)
