"""Recognize a node's peer or admin port among the addresses that a client was given."""

from collections.abc import Sequence
from typing import NamedTuple

from ticketing.operate.api_client.client import Reply


class WrongPort(NamedTuple):
    """An address at which a node listens, but not for clients."""

    node: str
    kind: str
    """`peer` or `admin`."""
    client: str
    """The node's client address."""

    @property
    def problem(self) -> str:
        """The rest of a sentence that begins with the address."""
        return f"is the {self.kind} port of {self.node}, not its client port"

    @property
    def remedy(self) -> str:
        """What to write instead."""
        return f"give clients the address {self.client} for {self.node}"


def wrong_port(address: str, replies: Sequence[Reply]) -> WrongPort | None:
    """Look for a client's address among the other addresses in the result of `fetch_statuses`."""
    for reply in replies:
        if reply.status is not None and (own := reply.status.addresses).client:
            kind = {own.peer: "peer", own.admin: "admin", reply.address: "admin"}.get(address)
            if kind and address != own.client:
                return WrongPort(reply.name, kind, own.client)
    return None
