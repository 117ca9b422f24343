"""A real, temporary node for application tests. See docs/guides/testing.md."""

from ticketing.testing.node import TemporaryNode

__all__ = ["TemporaryNode"]
