"""A node's client sessions. See docs/internals/specification.md#sessions."""

from ticketing.node.clients.clients import Clients

__all__ = ["Clients"]
