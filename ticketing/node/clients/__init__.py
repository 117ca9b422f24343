"""A node's client sessions. See design/specification.md#sessions."""

from ticketing.node.clients.clients import Clients

__all__ = ["Clients"]
