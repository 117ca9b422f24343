"""An alias of `ticketing.client` for programs written against the third-party `saro_ticketing` client."""

from ticketing.client import (
    Counters,
    Event,
    EventKind,
    IndeterminateCancelledError,
    InvalidInputError,
    Lost,
    Ticket,
    TicketBroker,
    TicketError,
    TicketErrorKind,
)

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
