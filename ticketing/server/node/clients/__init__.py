"""A node's client sessions. See design/specification.md#sessions."""

from ticketing.server.node.clients.clients import Clients

__all__ = ["Clients"]
