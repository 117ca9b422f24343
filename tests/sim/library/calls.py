"""The record of one call of an application."""

from dataclasses import dataclass, field

from tests.sim.history import calls
from tests.sim.world import S
from ticketing import Ticket
lazy from tests.sim.library.application import Application

Signature = tuple[tuple[bytes, ...], int, int]
"""The keys, limit and lease. They show which call a frame belongs to, so a process's open calls must differ in them."""


@dataclass(eq=False, repr=False, kw_only=True)
class Call(calls.Call):
    """A call and its block. The history checker reads the inherited fields.

    `until_ns` is just after the last moment at which the ticket was seen to be valid in its block.
    """

    app: Application
    kind: str
    wait_ns: int | None
    """None for `lead` and `once`, which take no wait."""
    highest_token: int
    """The highest fencing token that any application had seen when the call began."""
    blocking: bool = False
    confirms: bool = True
    """The block waits for the reply to its release."""
    stops_on_loss: bool = False
    """The library must cancel the work when the lease is lost."""
    ticket: Ticket | None = field(default=None, init=False)
    stalled: bool = field(default=False, init=False)
    """The application stalled while it waited, so the grant may have been old when it arrived."""
    lost: bool = field(default=False, init=False)
    """The lease was lost when the work ended."""
    failed: bool = field(default=False, init=False)
    """The caller saw an error, so `settled` need not account for its release."""

    @property
    def signature(self) -> Signature:
        return self.keys, self.limit, self.lease

    def __repr__(self) -> str:
        keys = b"+".join(self.keys).decode()
        wait = "" if self.wait_ns is None else f" wait={self.wait_ns / S:g}"
        weight = f" weight={self.weight}" if self.weight > 1 else ""
        text = (
            f"{self.app.name} {self.kind} {keys}{weight}{wait} lease={self.lease} of {self.began_ns / S:.3f}"
        )
        if self.token:
            text += f", token {self.token} from {self.from_ns / S:.3f}, seen valid at {self.until_ns / S:.3f}"
        return text
