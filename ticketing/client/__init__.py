"""The client library: `TicketBroker`, `Ticket`, `TicketError`. Standard library only; see `docs/guides/python.md`."""

from ticketing.client.broker import TicketBroker
from ticketing.client.errors import (
    IndeterminateCancelledError,
    InvalidInputError,
    TicketError,
    TicketErrorKind,
)
from ticketing.client.name_conflict import check_name_conflict
from ticketing.client.telemetry import Counters, Event, EventKind
from ticketing.client.ticket import Lost, Ticket

__all__ = [
    "Counters",
    "Event",
    "EventKind",
    "IndeterminateCancelledError",
    "InvalidInputError",
    "Lost",
    "Ticket",
    "TicketBroker",
    "TicketError",
    "TicketErrorKind",
]

check_name_conflict()
