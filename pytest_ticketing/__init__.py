"""The pytest plugin. See "Test your code" in clients/python/README.md.

pytest loads it in every project that has ticketing installed. It therefore imports nothing from `ticketing` until a
test uses a fixture: the import takes time, and the project may have its own package of that name. A `lazy`
import would not do, because pytest reads every attribute of a plugin.
"""

import contextlib
import sys
from collections.abc import Iterator
from typing import TYPE_CHECKING

import pytest

if TYPE_CHECKING:  # Annotations quote these names, because older versions of pytest evaluate them.
    from ticketing.client import TicketBroker
    from ticketing.testing import TemporaryNode


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    """Warn of a double installation. A Python warning would fail the projects that treat warnings as errors."""
    if "ticketing.client.broker" not in sys.modules:
        return
    with contextlib.suppress(ImportError):  # The package is the project's own, or an older release.
        from ticketing.common.inputs.distributions import double_installation_warning

        if warning := double_installation_warning():
            terminalreporter.write_line(f"warning: {warning}", yellow=True)


@pytest.fixture
def ticketing_node(monkeypatch: pytest.MonkeyPatch) -> "Iterator[TemporaryNode]":  # noqa: UP037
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
def ticketing_broker(ticketing_node: "TemporaryNode") -> "TicketBroker":  # noqa: UP037
    """Return a broker for `ticketing_node`."""
    return ticketing_node.broker()
