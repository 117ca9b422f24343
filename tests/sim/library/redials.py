"""Check that a program behind a load balancer hurries to a leader that it has just heard of.

The library's first 20 redials follow each other within 50 ms, and take at least 500 ms together. This check sees only
sockets, and a program can have two pools of them. It therefore judges only the cases that leave no doubt.
"""

from collections.abc import Callable

from tests.sim.world import MS, World
from ticketing.protocol.handshake import Banner

NEWS_NS = 400 * MS
"""For this long after a leader was first named, the library has fast redials left."""
DIAL_WITHIN_NS = 200 * MS
"""A fast redial's pause, and time for a name look-up and switches between threads."""
BACKOFF_NS = 3300 * MS


class Redials:
    """Follows one program's dials, banners and leader hints."""

    def __init__(self, world: World, fail: Callable[[str], None]) -> None:
        self._world = world
        self._fail = fail
        self._named_ns: dict[str, int] = {}
        """When the program first heard of each leader."""
        self._nodes: dict[object, str | None] = {}
        """The node of each open socket. None during the handshake."""
        self._closed_ns: dict[str | None, int] = {}
        """When a socket to each node last closed."""
        self._domains: set[str | None] = set()
        self._stalled_until_ns = 0
        self._due: tuple[int, str] | None = None

    def dialled(self, socket: object) -> None:
        self._nodes[socket] = None
        self._due = None

    def opened(self, socket: object, banner: Banner) -> None:
        self._nodes[socket] = banner.node_address
        self._domains.add(banner.domain)
        self._due = None

    def closed(self, socket: object) -> None:
        if socket in self._nodes:
            self._closed_ns[self._nodes.pop(socket)] = self._world.now
        self._due = None

    def named(self, leader: str, *, first_line: bool) -> None:
        """A session whose first line names another node is idle, so the library can replace it."""
        now = self._world.now
        named_ns = self._named_ns.setdefault(leader, now)
        is_news = self._stalled_until_ns < named_ns and now < named_ns + NEWS_NS
        # The library may follow an earlier leader, or wait for a connection that is dialling or backing off.
        may_wait = any(node is None or node in self._named_ns for node in self._nodes.values()) or any(
            self._closed_ns.get(node, -BACKOFF_NS) > now - BACKOFF_NS for node in (None, leader)
        )
        is_due = first_line and is_news and not may_wait and len(self._domains - {None}) == 1
        self._due = (now + DIAL_WITHIN_NS, leader) if is_due else None

    def stalled(self, until_ns: int) -> None:
        self._stalled_until_ns = max(self._stalled_until_ns, until_ns)
        self._due = None

    def check(self) -> None:
        if self._due is not None and self._world.now > self._due[0]:
            self._fail(f"no dial within {DIAL_WITHIN_NS // MS} ms of a hint to {self._due[1]}")
            self._due = None
