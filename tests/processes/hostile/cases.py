"""The definition of a case and of the test cluster that it runs against."""

import ssl
from collections.abc import Awaitable, Callable
from typing import NamedTuple

from tests.processes.hostile.connections import RawConnection, RawTlsConnection
from tests.support.cluster import Cluster, NodeProcess
from ticketing.protocol.handshake import digest

STANDALONE = "standalone, plain"
STANDALONE_TLS = "standalone, TLS"
THREE = "one of three, plain"
THREE_TLS = "one of three, TLS"
ALL_FLAVOURS = (STANDALONE, STANDALONE_TLS, THREE, THREE_TLS)
BOTH = (STANDALONE, THREE_TLS)
"""The lightest and the heaviest setup, for cases that only exercise the listener."""
TLS = (STANDALONE_TLS, THREE_TLS)

DIALS_MAX = 4


class Target:
    """One serving node and the cluster that it belongs to."""

    def __init__(self, flavour: str, cluster: Cluster, node: NodeProcess) -> None:
        self.flavour = flavour
        self.cluster = cluster
        self.node = node

    @property
    def tls(self) -> ssl.SSLContext | None:
        return self.node.tls()

    async def client(self, *, source: str = "127.0.0.1", window: int = 0) -> RawConnection | RawTlsConnection:
        """Connect to the client port and complete TLS, without authenticating."""
        context = self.tls
        if context is None:
            return await RawConnection.dial(self.node.client, source=source, window=window)
        return await RawTlsConnection.dial(self.node.client, context, source=source, window=window)

    async def session(self, *, window: int = 0) -> RawConnection | RawTlsConnection:
        """Open an authenticated session. Like a real client, redial after an eviction from the admission pool."""
        for attempt in range(DIALS_MAX):
            if attempt:
                print(f"{self.flavour}: redialling, attempt {attempt + 1}")
            connection = await self.client(window=window)
            try:
                # With TLS, the node can also give up on a slow client before it has sent its banner.
                if banner := await connection.line():
                    await connection.send(digest(self.node.client_token, nonce_of(banner)))
                    if (await connection.line())[:1] in (b"L", b"\n"):
                        return connection
            except BaseException:
                connection.close()
                raise
            connection.close()
        raise ConnectionError(f"authentication failed {DIALS_MAX} times")


def nonce_of(banner: bytes) -> str:
    """Return the banner's nonce. Raise `ConnectionError` if the node sent no banner."""
    if not banner.startswith(b"TICKETING/"):
        raise ConnectionError(f"no banner: {banner[:40]!r}")
    return banner.split(b"\n")[0].split(b" ")[1].decode()


class Case(NamedTuple):
    """`attack` takes the target and a duration in seconds, makes its own assertions, and returns a summary."""

    name: str
    attack: Callable[[Target, float], Awaitable[str]]
    flavours: tuple[str, ...] = BOTH
    log: str = ""
    """The event that the node's log must show."""
    log_tls: str = ""
    """The event expected with TLS, if it differs."""
    waits: bool = False
    """The case mostly waits, so it runs concurrently with similar ones."""

    def expected_event(self, flavour: str) -> str:
        return self.log_tls or self.log if flavour in TLS else self.log
