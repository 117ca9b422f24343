"""Gives each waiter its rank, by which all queues are sorted. See design/scheduling.md#rank.

A rank is an arrival time followed by a serial number. A request that reports an *age* is ranked as if it had arrived
that much earlier, which is how a waiter gets its position back after a leader change.

An age never puts a call ahead of an older call of its session. For example:

     0 ms  A client begins call A and sends it at once.
     1 ms  It begins call B, which waits in its backlog.
    20 ms  The leader reads both. A has no age, and is ranked at 20 ms. B's age would rank it at 1 ms, ahead of A, so
           it is ranked at 20 ms too. Its higher serial number puts it behind A.

A returning waiter began before its session's newer calls, so they do not hold it back.
"""

from ticketing.common.units import NEVER_NS
from ticketing.server.locks.manager.records import SERIAL_BITS, Waiter


class Ranks:
    """The ranks of one leader term."""

    def __init__(self) -> None:
        self._serial = 0
        self._newest_ns = -NEVER_NS

    def assign(self, waiter: Waiter, age_ns: int) -> None:
        """Rank a request that began `age_ns` before it arrived. One without an age ranks behind all others."""
        self._serial += 1
        if waiter.read_ns > self._newest_ns:
            self._newest_ns = waiter.read_ns
        arrival_ns = waiter.read_ns - age_ns if age_ns else self._newest_ns
        session = waiter.session
        if waiter.first_us >= session.youngest_first_us and waiter.wait_ms:
            if age_ns:
                arrival_ns = max(arrival_ns, session.youngest_ranked_ns)
            session.youngest_first_us, session.youngest_ranked_ns = waiter.first_us, arrival_ns
        waiter.rank = (arrival_ns << SERIAL_BITS) + self._serial
