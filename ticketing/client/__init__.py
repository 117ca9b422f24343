"""The client library: `TicketBroker`, `Ticket`, `TicketError`. Standard library only; see clients/python/README.md."""

from ticketing.client.broker import TicketBroker
from ticketing.client.errors import (
    AccessDenied,
    AuthError,
    BrokerClosed,
    Indeterminate,
    IndeterminateCancelledError,
    InsufficientLease,
    InvalidInputError,
    LeaseLost,
    LockConflict,
    LockTimeout,
    NotConnected,
    QueueFull,
    ServerBusy,
    TicketError,
    TicketErrorKind,
    Unavailable,
    Unsupported,
)
from ticketing.client.key_state import Holder, KeyState, Pause
from ticketing.client.lock import Lock
from ticketing.client.mutex import Mutex
from ticketing.client.once import Once, OnceResult
from ticketing.client.options.keys import key_of
from ticketing.client.system.name_conflict import check_name_conflict
from ticketing.client.telemetry import Counters, Event, EventKind
from ticketing.client.ticket import Lost, Ticket
lazy from ticketing.client.fake_ticket import FakeTicket

__all__ = [
    "AccessDenied",
    "AuthError",
    "BrokerClosed",
    "Counters",
    "Event",
    "EventKind",
    "FakeTicket",
    "Holder",
    "Indeterminate",
    "IndeterminateCancelledError",
    "InsufficientLease",
    "InvalidInputError",
    "KeyState",
    "LeaseLost",
    "Lock",
    "LockConflict",
    "LockTimeout",
    "Lost",
    "Mutex",
    "NotConnected",
    "Once",
    "OnceResult",
    "Pause",
    "QueueFull",
    "ServerBusy",
    "Ticket",
    "TicketBroker",
    "TicketError",
    "TicketErrorKind",
    "Unavailable",
    "Unsupported",
    "key_of",
]

check_name_conflict()
