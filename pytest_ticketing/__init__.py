"""The pytest plugin. See docs/guides/testing.md.

pytest loads it in every project that has ticketing installed. It therefore imports nothing from `ticketing` until a
test uses a fixture: the import takes time, and the project may have its own package of that name.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

import pytest

if TYPE_CHECKING:
    from ticketing.client import TicketBroker
    from ticketing.testing import TemporaryNode


@pytest.fixture
def ticketing_node(monkeypatch: pytest.MonkeyPatch) -> Iterator[TemporaryNode]:
    """Run a new node for one test, and point `TicketBroker.from_config()` and the CLI at it."""
    import ticketing

    if not hasattr(ticketing, "TicketBroker"):
        raise pytest.UsageError(
            f"cannot start a temporary node: {ticketing!r} hides the lock service's package;"
            " rename it, or start `ticketing dev` for these tests"
        )
    from ticketing.testing.plugin import configured_node

    yield from configured_node(monkeypatch)


@pytest.fixture
def ticketing_broker(ticketing_node: TemporaryNode) -> TicketBroker:
    """Return a broker for `ticketing_node`."""
    return ticketing_node.broker()
