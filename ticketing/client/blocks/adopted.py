"""The ticket of `adopt`, whose block reports a lost lease as the block of a `Lock` does."""

from __future__ import annotations

from types import TracebackType

from ticketing.client.blocks.open_blocks import report_loss
from ticketing.client.errors import TicketError
from ticketing.client.system.with_statement import WithStatement, guarded_exit
from ticketing.client.ticket import Ticket


class AdoptedTicket(Ticket):
    """Leaving its block raises `LeaseLost`, or adds that as a note if the block raised."""

    __slots__ = ()

    def _exit(
        self, statement: WithStatement, kind: object, error: BaseException | None, trace: object
    ) -> None:
        try:
            super()._exit(statement, kind, error, trace)
        except TicketError:  # The loss matters more than the failed release.
            report_loss(self, error)
            raise
        report_loss(self, error)

    async def _aexit(
        self, statement: WithStatement, kind: object, error: BaseException | None, trace: object
    ) -> None:
        try:
            await super()._aexit(statement, kind, error, trace)
        except TicketError:
            report_loss(self, error)
            raise
        report_loss(self, error)

    @guarded_exit(_exit)
    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._exit(WithStatement(), kind, error, trace)

    @guarded_exit(_aexit)
    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self._aexit(WithStatement(), kind, error, trace)
