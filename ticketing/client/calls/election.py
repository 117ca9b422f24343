"""`broker.lead()`: run the application's work whenever this process holds a key.

Invariants, each tested in tests/client/test_election.py:

1. Two terms of one election never overlap: the next request follows the end of the work and of its release.
2. A lost lease never ends the election, whether the client or the work notices it first.
3. The work is told to stop when the lease is lost, and when the broker drains or closes.
4. No term begins after a request to stop: a drain, a close, a cancellation, Ctrl-C or `sys.exit`.
5. An error of the work is raised or logged. `BrokerClosed` has a cause only if the work failed.
"""

from __future__ import annotations

import asyncio
import contextlib
import sys
import threading
import time
from collections.abc import Awaitable, Callable, Iterator
from typing import Generic, TypeVar

from ticketing.client.errors import BrokerClosed, TicketError, TicketErrorKind, caused_by_closing
from ticketing.client.net.connection import jitter
from ticketing.client.runtime.open_work import Candidate
from ticketing.client.runtime.runtime import POLL_S, Runtime
from ticketing.client.system.cancellation import Canceller
from ticketing.client.ticket import Ticket

T = TypeVar("T")

PAUSE_S = 0.5
"""The pause after a refusal, before jitter."""
_CLOSED = "the election ended, because the broker is closed"
_TEMPORARY = (TicketErrorKind.BUSY, TicketErrorKind.INDETERMINATE, TicketErrorKind.INSUFFICIENT_LEASE)


async def lead(
    runtime: Runtime,
    key: bytes,
    acquire: Callable[[], Awaitable[Ticket]],
    work: Callable[[Ticket], Awaitable[T]],
) -> T:
    """Implement `TicketBroker.lead`."""
    canceller = Canceller.of_current_task()
    candidate = Candidate(key, canceller.task)
    try:
        runtime.work.candidates.add(candidate)
        while not canceller.cancelled_by_others():
            try:
                ticket = await acquire()
            except TicketError as error:
                await asyncio.sleep(_pause_after(error, runtime))
                continue
            with (term := _Term[T](candidate, ticket)):
                async with ticket:
                    await term.run(work, canceller)
            if term.completed:
                return term.result
        raise asyncio.CancelledError  # the work swallowed or replaced its caller's cancellation
    finally:
        runtime.work.candidates.discard(candidate)
        if candidate.must_close:
            await runtime.aclose()


def lead_sync(
    runtime: Runtime, key: bytes, acquire: Callable[[], Ticket], work: Callable[[Ticket, threading.Event], T]
) -> T:
    """Implement `TicketBroker.lead_sync`."""
    candidate, ticket = Candidate(key, threading.get_ident()), None
    try:
        runtime.work.candidates.add(candidate)
        while True:
            try:
                ticket = acquire()
            except TicketError as error:
                time.sleep(_pause_after(error, runtime))
                continue
            with (term := _Term[T](candidate, ticket)), ticket:
                term.run_sync(work)
            if term.completed:
                return term.result
    finally:
        if ticket is not None and not ticket._lease.release_started:
            ticket.close()  # a signal handler raised between the grant and its block
        runtime.work.candidates.discard(candidate)
        if candidate.must_close:
            runtime.close()


def _pause_after(error: TicketError, runtime: Runtime) -> float:
    """Return how long to wait before the next request, or raise an error that waiting does not cure."""
    if error.kind not in _TEMPORARY:
        raise error
    if runtime.refusing or caused_by_closing(error):
        raise BrokerClosed(_CLOSED) from None
    runtime.settings.logger.warning("standing for election again: %s", str(error))
    return jitter(PAUSE_S)


class _Term(Generic[T]):
    """One run of the work. Its block includes the release, and its exit decides how the election goes on."""

    result: T

    def __init__(self, candidate: Candidate, ticket: Ticket) -> None:
        self.completed = False
        """The work returned `result` with its lease intact and the broker open."""
        self._candidate = candidate
        self._ticket = ticket
        self._lease = ticket._lease
        self._runtime = ticket._runtime
        self._failure: Exception | None = None
        """The work's own error, as opposed to that of the release."""
        self._closing = False
        """The broker began to drain or close before the work ended."""
        self._ended = False
        self._callers_error = sys.exception()

    # --- Running the work

    async def run(self, work: Callable[[Ticket], Awaitable[T]], canceller: Canceller) -> None:
        """Run the work in the calling task, and cancel it when it must stop."""
        watcher = asyncio.create_task(self._cancel_when_over(canceller), name="ticketing election")
        try:
            with self._working():
                self.result = await work(self._ticket)
        except asyncio.CancelledError:
            if not canceller.withdraw():
                raise
        finally:
            canceller.withdraw()
            if not watcher.get_loop().is_closed():
                watcher.cancel()

    def run_sync(self, work: Callable[[Ticket, threading.Event], T]) -> None:
        """Run the work on the calling thread, and set its event when it must stop."""
        stop = threading.Event()

        # Setting the event takes a lock that the application can hold, so the background thread must not do it.
        def watch() -> None:
            with contextlib.suppress(BrokerClosed):
                self._runtime.call_sync(lambda _: self._wait_until_over())
            stop.set()

        with self._working():
            threading.Thread(target=watch, name="ticketing-election", daemon=True).start()
            self.result = work(self._ticket, stop)

    @contextlib.contextmanager
    def _working(self) -> Iterator[None]:
        """Record how the work ends."""
        if self._runtime.refusing:  # the shutdown began while the grant was on its way
            raise BrokerClosed(_CLOSED)
        try:
            yield
            self.completed = True
        except Exception as error:
            self._failure = error
            raise
        finally:
            self._closing, self._ended = self._runtime.refusing, True
            self._lease.notify()

    async def _wait_until_over(self) -> None:
        """Wait until the work must stop, has ended or has released its ticket."""
        await self._lease.wait_lost(lambda: self._ended or self._runtime.refusing)

    async def _cancel_when_over(self, canceller: Canceller) -> None:
        await self._wait_until_over()
        # Work that has released its own ticket runs on until a shutdown. Work that is already handling a
        # cancellation may finish its clean-up while its lease lasts.
        while not (  # noqa: ASYNC110 - nothing announces a change in a task's count of cancellations
            (self._lease.is_lost() and not self._lease.release_started)
            or (self._runtime.refusing and not canceller.cancelled_by_others())
        ):
            await asyncio.sleep(POLL_S)
        canceller.cancel()

    # --- Deciding what follows

    def __enter__(self) -> None:
        self._candidate.term = self._lease

    def __exit__(self, _kind: object, error: BaseException | None, _trace: object) -> bool:
        try:
            return self._absorbs(error)
        finally:
            self._candidate.term = None  # last, because a shutdown then flushes the log

    def _absorbs(self, error: BaseException | None) -> bool:
        """Return whether the election goes on despite `error`, or raise what ends it instead."""
        lost = self._ticket.lost_while_held
        self.completed &= error is None and not lost
        if error is not None and not isinstance(error, Exception):
            self._log(self._failure, "the work failed just before the election was interrupted")
            return False
        if self._closing:
            raise self._closed(error)
        # After a repeated release, "not held" is no proof of a loss. With failed work it is the likely cause.
        if not lost and self._lease.released is not False:
            return False
        if (request := self._replaced_exit()) is not None:
            self._log(error, "the work failed while the program was exiting")
            raise request
        self._log(error, "standing for election again after a lost lease")
        return True

    def _closed(self, error: Exception | None) -> BrokerClosed:
        """Build the error that ends the election. Programs suppress it, so whatever else failed is logged too."""
        text, failure = f"stopped leading {self._ticket.key!r}, because the broker is closed", self._failure
        if failure is None or caused_by_closing(failure):
            self._log(error, text)  # the release failed, or the work was refused another lock
            failure = None
        else:
            self._log(failure, "the work failed while the broker was closing")
            text += f"; the work failed with {type(failure).__name__}: {failure}"
        closed = BrokerClosed(text)
        closed.__cause__ = failure
        return closed

    def _replaced_exit(self) -> BaseException | None:
        """Return the Ctrl-C or `sys.exit` that the work was handling when it failed, if any."""
        error: BaseException | None = self._failure
        while error is not None and error is not self._callers_error:
            if isinstance(error, KeyboardInterrupt | SystemExit):
                return error
            error = error.__context__
        return None

    def _log(self, error: Exception | None, text: str) -> None:
        if error is not None:
            # Only the application's own errors are worth a traceback.
            trace = None if isinstance(error, TicketError) else error
            self._runtime.settings.logger.warning(
                "%s: %s", text, repr(trace) if trace else str(error), exc_info=trace
            )
