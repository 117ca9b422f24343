"""Remember the recent commit index, to judge whether a learner has caught up."""

from collections import deque

from ticketing.common.units import MS

_SAMPLE_EVERY_NS = 25 * MS
_SAMPLE_LATE_NS = 200 * MS


class CommitHistory:
    """Samples of the commit index over the last `ago_ns`."""

    __slots__ = ("_samples", "ago_ns")

    def __init__(self, ago_ns: int) -> None:
        self.ago_ns = ago_ns
        self._samples: deque[tuple[int, int]] = deque()

    def note(self, now_ns: int, commit_index: int) -> None:
        """Add a sample."""
        samples = self._samples
        if not samples or now_ns - samples[-1][0] >= _SAMPLE_EVERY_NS:
            samples.append((now_ns, commit_index))
        while len(samples) > 1 and samples[1][0] <= now_ns - self.ago_ns:
            samples.popleft()

    def lagged(self, now_ns: int) -> tuple[int, int] | None:
        """Return the time and index of the sample from `ago_ns` ago, if there is one."""
        if not self._samples:
            return None
        at_ns, index = self._samples[0]
        age_ns = now_ns - at_ns
        # After a stall the sample is too old to prove that a learner is current.
        return (at_ns, index) if self.ago_ns <= age_ns <= self.ago_ns + _SAMPLE_LATE_NS else None
