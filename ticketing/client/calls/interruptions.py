"""Record when a shutdown ends a call, so that an election can tell an interrupted call from a refused last save."""

from __future__ import annotations

from contextvars import ContextVar
from dataclasses import dataclass
from typing import TypeVar

from ticketing.client.errors import TicketError
from ticketing.client.options.settings import Settings
from ticketing.units import NEVER_NS

E = TypeVar("E", bound=TicketError)


@dataclass
class Interruptions:
    """What the shutdown has done to the calls of one leader's work."""

    settings: Settings
    """Identifies the election's broker. The work may use and close others."""
    first_ns: int = NEVER_NS
    """When the shutdown first ended or refused one of the calls."""


of_work: ContextVar[Interruptions | None] = ContextVar("ticketing_interruptions", default=None)
"""Set while the work of an election runs. Its tasks and its calls on the background thread inherit it."""


def interrupted(error: E, settings: Settings, asked_ns: int) -> E:
    """Record and return the error of a call that began at `asked_ns` and failed while the broker was closing."""
    error._asked_ns = asked_ns
    if (work := of_work.get()) is not None and work.settings is settings:
        work.first_ns = min(work.first_ns, settings.clock())
    return error
