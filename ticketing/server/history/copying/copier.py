"""Ask the peers for what this node's history lacks, and answer their requests."""

import asyncio
import math
import time
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

import msgspec

from ticketing.common.units import MS
from ticketing.protocol.reports.models import Coverage, HistoryCopy, HistoryStatus
from ticketing.server.history.copied_events import EventCursor
from ticketing.server.history.copying import source, target
from ticketing.server.history.copying.exchange import CopyError, Exchange
from ticketing.server.history.copying.messages import (
    Fetch,
    Offer,
    Page,
    Refusal,
    Request,
    Response,
    Survey,
)
from ticketing.server.history.copying.target import Job, Needs
from ticketing.server.history.store import HistoryError, HistoryStore
from ticketing.server.history.worker import HistoryWorker
from ticketing.server.node.management.history import Search
from ticketing.server.node.management.history_peers import HistoryPeer, HistoryPeers
from ticketing.server.shell.log import Log
from ticketing.server.shell.settings import HistorySettings
lazy from ticketing.server.history.database import HistoryDatabase

LOOK_S = 1.0
"""How often the node looks at what its own file lacks."""
SURVEY_S = 5.0
"""How often it asks each peer. It asks at once if its gaps have changed."""
MARGIN_MS = 2_000
"""A copy includes the grants this close to its period, in addition to the clocks' allowed difference."""
REST_FACTOR = 9
"""After a page, the copy rests for this many times the CPU time that it took, so it uses a tenth of a core at most."""


@dataclass
class _Source:
    """What this process remembers of a peer's process."""

    events_after: EventCursor = EventCursor()  # noqa: RUF009 - a tuple
    due_s: float = -math.inf
    offered_for: object = None
    """The gaps that this node had when it last asked."""
    fault: str | None = None
    least_rest_bytes: float = math.inf
    """How close to its end the present job has come. A retry that fails at the same page is no progress."""


class _OffError(CopyError):
    """The source keeps no history."""


class HistoryCopier:
    """Runs beside the worker, and uses its thread between the writes."""

    def __init__(
        self, peers: HistoryPeers, worker: HistoryWorker, settings: HistorySettings, log: Log
    ) -> None:
        self._peers = peers
        self._worker = worker
        self._settings = settings
        self._log = log
        self._exchange = Exchange(peers, self._answer)
        self._sources: dict[HistoryPeer, _Source] = {}
        self._kept = HistoryStatus(enabled=settings.enabled)
        self._copy = HistoryCopy()
        self._copied_bytes = 0

    @property
    def status(self) -> HistoryStatus:
        """What the history had about a second ago, and the progress of a copy."""
        fault = next((each.fault for each in self._sources.values() if each.fault), None)
        return msgspec.structs.replace(
            self._kept, copy=self._copy, copied_bytes=self._copied_bytes, copy_fault=fault
        )

    async def run(self) -> None:
        """Copy and answer until cancelled."""
        try:
            while True:
                await asyncio.sleep(LOOK_S)
                if self._settings.enabled:
                    await self._round()
        finally:
            self._exchange.close()

    # --- asking

    async def _round(self) -> None:
        peers = self._peers.sources()
        self._sources = {peer: self._sources.get(peer) or _Source() for peer in peers}
        needs = await self._look()
        for peer, known in self._sources.items():
            if needs.since_ms and (time.monotonic() >= known.due_s or known.offered_for != needs.gaps):
                await self._visit(peer, known, needs)
                needs = await self._look()
                known.due_s = time.monotonic() + SURVEY_S

    async def _look(self) -> Needs:
        """Update the status. Return no needs while the node cannot store a copy."""
        try:
            needs, coverage = await self._worker.read(partial(_holdings, self._settings), flush=False)
        except HistoryError:  # The worker reports a lasting fault.
            return Needs()
        self._kept = HistoryStatus(True, coverage.since_ms, coverage.gaps, needs.keeps_from_ms)
        return needs

    async def _visit(self, peer: HistoryPeer, known: _Source, needs: Needs) -> None:
        known.offered_for, fault = needs.gaps, None
        try:
            offer = await self._survey(peer, known, needs)
            oldest_ms = time.time_ns() // MS - self._settings.max_age_ms
            for job in target.jobs(needs, offer, self._peers.skew_ms + MARGIN_MS, oldest_ms):
                await self._run_job(peer, known, job, needs)
            while offer.more_events:
                offer = await self._survey(peer, known, needs)
        except _OffError:
            pass
        except (CopyError, HistoryError) as error:
            fault = f"the copy from {peer.name} failed: {error}"
        finally:
            was_copying, self._copy = bool(self._copy.source), HistoryCopy()
        # A peer that stops between two surveys is no news.
        if fault and fault != known.fault and (was_copying or self._peers.is_linked(peer.incarnation)):
            message = "Cannot copy the history from a peer. The node tries again, and asks the other peers."
            self._log("warning", "history copy failed", message=message, place=peer.name, reason=fault)
        known.fault = fault

    async def _survey(self, peer: HistoryPeer, known: _Source, needs: Needs) -> Offer:
        """`needs` must be older than this call, so that the log index covers each of their gaps."""
        offer = await self._ask(peer, Survey(*self._peers.applied, known.events_after), Offer)
        if offer.events:
            now_ms, limits = time.time_ns() // MS, self._settings
            oldest_ms = now_ms - limits.max_age_ms
            await self._write(
                needs, lambda file: file.add_copied_events(offer.events, oldest_ms, limits.max_bytes)
            )
        known.events_after = offer.events_after
        return offer

    async def _run_job(self, peer: HistoryPeer, known: _Source, job: Job, needs: Needs) -> None:
        while not job.done:
            fetch, before_bytes = job.next_fetch(), job.copied_bytes
            page = await self._ask(peer, fetch, Page)
            if page.below_span >= fetch.below_span:
                raise CopyError("its pages are out of order")
            if (new := await self._worker.read(lambda _: target.checked_blocks(page), flush=False)) is None:  # noqa: B023
                raise CopyError("it has sent a damaged block")
            await self._write(needs, partial(job.store, page=page, new=new))
            if job.rest_bytes < known.least_rest_bytes:
                known.least_rest_bytes = job.rest_bytes
                self._copied_bytes += job.copied_bytes - before_bytes
            if job.rest_bytes > source.PAGE_BYTES or self._copy.source:  # A short copy is not worth showing.
                percent = 100 * job.copied_bytes // max(1, job.copied_bytes + job.rest_bytes)
                self._copy = HistoryCopy(peer.name, percent, job.rest_bytes)
                await self._look()
        known.least_rest_bytes = math.inf
        if self._copy.source:
            message = "Copied a part of the history from a peer."
            self._log("info", "history copied", message=message, place=peer.name, bytes=job.copied_bytes)
            self._copy = HistoryCopy()

    async def _ask[T](self, peer: HistoryPeer, request: Request, expected: type[T]) -> T:
        response = await self._exchange.ask(peer, request)
        if isinstance(response, Refusal):
            raise CopyError(response.reason) if response.reason else _OffError()
        if not isinstance(response, expected):
            raise CopyError("its response does not fit the request")
        return response

    async def _write(self, needs: Needs, work: Callable[[HistoryDatabase], None]) -> None:
        def write(store: HistoryStore) -> float:
            began_s = time.thread_time()
            if store.fault:
                raise HistoryError(store.fault)
            # A page may close a gap only if the file still has all pages before it.
            store.use(lambda database: work(database) if store.loss_count == needs.losses else None)
            if store.loss_count != needs.losses:
                raise HistoryError("this node has lost a part of its own file meanwhile")
            return time.thread_time() - began_s

        await asyncio.sleep(REST_FACTOR * await self._worker.read(write, flush=False))

    # --- answering

    async def _answer(self, request: Request) -> Response:
        if not self._settings.enabled:
            return Refusal("")
        try:
            if isinstance(request, Fetch):
                page = await self._worker.read(
                    lambda store: store.use(partial(source.page, fetch=request)), flush=False
                )
                return page or Refusal("its history was deleted")
            domain, applied_index = self._peers.applied
            caught_up = domain == request.domain and applied_index >= request.applied_index

            def offer(store: HistoryStore) -> Offer | None:
                current = caught_up and store.has_every_batch
                return store.use(
                    lambda file: source.offer(file, request, self._peers.own_name, current=current)
                )

            # The flush writes all that the node has applied by now.
            return await self._worker.read(offer) or Offer(0, [], 0, [], EventCursor(), False)
        except HistoryError as error:
            return Refusal(f"it cannot read its history: {error}")


def _holdings(settings: HistorySettings, store: HistoryStore) -> tuple[Needs, Coverage]:
    now_ms = time.time_ns() // MS

    def read(database: HistoryDatabase) -> tuple[Needs, Coverage]:
        since_ms = database.recorded_period()[0]
        keeps_from_ms = max(0, now_ms - settings.max_age_ms, since_ms if store.was_full else 0)
        needs = Needs(0, (), keeps_from_ms)
        if store.has_every_batch and not store.has_old_file:
            needs = Needs(since_ms, tuple(database.newest_gaps()[0]), keeps_from_ms, store.loss_count)
        return needs, store.coverage(Search(), now_ms, database.unconverted(Search()))

    return store.use(read) or (Needs(), Coverage())
