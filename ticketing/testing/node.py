"""`TemporaryNode`. Its server-side imports are lazy, so that a client-only install can import this module."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from typing import TYPE_CHECKING, Any, Self
from urllib.parse import quote

from ticketing.client import TicketBroker

if TYPE_CHECKING:
    from ticketing.cli.local.cluster import DevCluster


class TemporaryNode:
    """A context manager that runs a standalone node process on free loopback ports.

    Entering it waits until the node serves, or raises `RuntimeError`. Leaving it closes its brokers, stops the node
    and deletes its files.
    """

    def __init__(self) -> None:
        self._cluster: DevCluster | None = None
        self._cleanup = ExitStack()

    def __enter__(self) -> Self:
        from ticketing.cli.errors import CommandFailed
        from ticketing.cli.local.cluster import DevCluster

        if self._cluster is not None:
            raise RuntimeError("this node is already running; create another TemporaryNode")
        with ExitStack() as cleanup:
            try:
                cluster = cleanup.enter_context(DevCluster(1))
                cluster.wait_for(cluster.view, "the node")
            except CommandFailed as error:
                raise RuntimeError(f"cannot start the temporary node: {error}") from error
            self._cluster, self._cleanup = cluster, cleanup.pop_all()
        return self

    def __exit__(self, *_: object) -> None:
        self._cluster = None
        self._cleanup.close()

    @property
    def address(self) -> str:
        """The client address, as `host:port`."""
        return self._running().nodes[0].spec.client

    @property
    def token(self) -> str:
        """The client token."""
        return self._running().cluster.client_token

    @property
    def config(self) -> Path:
        """The node's `client.toml`, for `TicketBroker.from_config` or `TICKETING_CONFIG`."""
        return self._running().config

    def broker(self, **options: Any) -> TicketBroker:
        """Return a new broker that closes with the node. `options` go to `TicketBroker`."""
        broker = TicketBroker([self.address], **{"token": self.token, **options})
        self._cleanup.callback(_close, broker)
        return broker

    def expire(self, key: str) -> int:
        """End the lease on `key` now and grant the key to the next waiter.

        Like a paused process, the holder finds out only at its next extension or release.

        Returns:
            The fencing token of the lease that ended.

        Raises:
            LookupError: Nobody holds the key.

        """
        from ticketing.admin.client import call

        access = self._running().access()
        ((_, address),) = access.nodes
        path = f"/v1/locks/{quote(key, safe='')}"
        holder = call(access, address, "GET", path)["lock"]
        if holder is None:
            raise LookupError(f"cannot expire {key!r}: nobody holds it")
        call(
            access,
            address,
            "POST",
            f"{path}/revoke",
            {"token": holder["token"], "reason": "expired by a test"},
        )
        return int(holder["token"])

    def _running(self) -> DevCluster:
        if self._cluster is None:
            raise RuntimeError("the node is not running; use `with TemporaryNode() as node:`")
        return self._cluster


def _close(broker: TicketBroker) -> None:
    # `close` refuses to run on the thread of an event loop that uses the broker, as in an async test.
    with ThreadPoolExecutor(1) as thread:
        thread.submit(broker.close).result()
