"""A simulated client's connection and its unanswered requests."""

from tests.sim.history import Request
from tests.sim.network import End
from ticketing.protocol.decoder import ReplyDecoder
from ticketing.protocol.handshake import ClientHandshake

TOP_BIT = 1 << 63
SECRET = "a client token with full rights"


class Session:
    """One connection of one client."""

    __slots__ = (
        "address",
        "decoder",
        "end",
        "garbled",
        "handshake",
        "heard_ns",
        "leader",
        "leaderless",
        "number",
        "open",
        "own",
    )

    def __init__(self, number: int, address: str, secret: str = SECRET) -> None:
        self.number = number
        self.address = address
        self.end: End
        self.handshake: ClientHandshake | None = ClientHandshake(secret)
        self.decoder = ReplyDecoder()
        self.leader: str | None = None
        self.own: str | None = None
        """The address in the node's banner."""
        self.open: dict[tuple[int, bytes, str], list[Request]] = {}
        """Unanswered requests by (id, key, kind)."""
        self.heard_ns = 0
        self.leaderless = 0
        """The number of consecutive checks in which the node named no leader."""
        self.garbled = False
        """Garbage was sent, and may have swallowed later frames."""

    @property
    def ready(self) -> bool:
        """Authenticated."""
        return self.handshake is None

    @property
    def leads(self) -> bool:
        """Whether the node has named itself as the leader."""
        return self.ready and self.own is not None and self.leader == self.own
