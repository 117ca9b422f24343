"""What a node can tell about its clients' troubles. `ticketing.operate.api_client.notices` draws the conclusions.

Nothing here runs for a request, sends anything or affects a decision of the node.
"""

from ticketing.common.units import MS, SECOND
from ticketing.protocol.reports import models
from ticketing.server.locks.manager.session import UNCHECKABLE
from ticketing.server.node.session import ClientSession

ABSENT_NS = 7 * SECOND
"""A running library answers a keep-alive every 3 s, so this allows for one late answer."""
FORGET_NS = 120 * SECOND
"""Wrong tokens are forgotten after this long without another. A job that runs every minute stays visible."""
SOURCES_MAX = 32


class Presence:
    """When clients were last heard from, under the present leader.

    An open session proves little: its process may be frozen, or it may be a health check. A third-party client may
    also stay on a follower until its next call. But a session that sends clock samples belongs to a library that
    seeks the leader at all times, and that answers each keep-alive while its process runs.
    """

    def __init__(self, now_ns: int) -> None:
        self._heard_ns = self._library_since_ns = self._library_heard_ns = now_ns

    def restart(self, now_ns: int) -> None:
        """Forget the past, because clients need time to find a new leader."""
        self._heard_ns = self._library_since_ns = self._library_heard_ns = now_ns

    def note(self, session: ClientSession) -> None:
        """Record a session's latest input. The handshake does not count."""
        heard_ns = session.heard_ns
        if heard_ns <= session.opened_ns:
            return
        self._heard_ns = max(self._heard_ns, heard_ns)
        if heard_ns > self._library_heard_ns and session.liveness != UNCHECKABLE:
            if heard_ns - self._library_heard_ns > ABSENT_NS:
                self._library_since_ns = heard_ns
            self._library_heard_ns = heard_ns

    def silent_ms(self, now_ns: int) -> int:
        """Return for how long no client has sent anything."""
        return (now_ns - self._heard_ns) // MS

    def present_ms(self, now_ns: int) -> int:
        """Return for how long running libraries have been connected without a break, or 0 if none is now."""
        if now_ns - self._library_heard_ns > ABSENT_NS:
            return 0
        return (self._library_heard_ns - self._library_since_ns) // MS


class WrongTokens:
    """The present run of handshakes with a wrong client token, and its most recent sources."""

    def __init__(self) -> None:
        self._count = self._first_ns = self._last_ns = 0
        self._sources: dict[str, tuple[int, int]] = {}
        """The count and the last time by IP address, with the most recent one last."""

    def add(self, source: str, now_ns: int) -> None:
        """Record one failed handshake."""
        if not self._count or now_ns - self._last_ns > FORGET_NS:
            self._count, self._first_ns, self._sources = 0, now_ns, {}
        self._count += 1
        self._last_ns = now_ns
        self._sources[source] = (self._sources.pop(source, (0, 0))[0] + 1, now_ns)
        if len(self._sources) > SOURCES_MAX:
            del self._sources[next(iter(self._sources))]

    def describe(self, now_ns: int) -> models.WrongTokens:
        """Return the run, or an empty model if it is over."""
        if not self._count or now_ns - self._last_ns > FORGET_NS:
            return models.WrongTokens()
        return models.WrongTokens(
            count=self._count,
            first_ago_ms=(now_ns - self._first_ns) // MS,
            last_ago_ms=(now_ns - self._last_ns) // MS,
            sources={
                source: count
                for source, (count, last_ns) in self._sources.items()
                if now_ns - last_ns <= FORGET_NS
            },
        )
