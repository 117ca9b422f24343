"""Decide what to copy from one source, and store its pages. Every method that takes a database blocks."""

from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass
from typing import NamedTuple

from ticketing.protocol.reports.models import NOT_RECORDED
from ticketing.server.history import blocks, periods
from ticketing.server.history.blocks import PARTS, Block, Summary
from ticketing.server.history.copying.messages import Fetch, Offer, Page
from ticketing.server.history.periods import Period
from ticketing.server.node.management.history import TIME_LIMIT_MS
from ticketing.server.node.management.recorder import OUTCOMES
lazy from ticketing.server.history.database import HistoryDatabase

ABOVE_ALL_SPANS = (1 << 63) - 1


class Needs(NamedTuple):
    """What a node's file lacks."""

    since_ms: int = 0
    """0 if the node has recorded nothing yet."""
    gaps: tuple[Period, ...] = ()
    keeps_from_ms: int = 0
    """The limits of age and size leave no room for the grants before this time."""
    losses: int = 0
    """The `HistoryStore.loss_count`."""


@dataclass
class Job:
    """The copy of one period from one source. Nothing here needs to survive the process."""

    period: Period
    missing: list[Period]
    """All that the source has lacked at any time since its offer. It may fill a span that this job has passed."""
    margin_ms: int
    """Gaps have the times of their node's clock, and grants those of the leader's."""
    rare_from_ms: int
    extends: bool = False
    """The period precedes the file, which does not know of it yet."""
    rare: bool = True
    below_span: int = ABOVE_ALL_SPANS
    kept_ms: int = 0
    """The file's `since_ms`. Once the file is full, it rises with each deletion, which ends the job."""
    done: bool = False
    copied_bytes: int = 0
    rest_bytes: int = 0

    def next_fetch(self) -> Fetch:
        """Return the request for the next page."""
        from_ms = max(0, max(self.period[0], self.kept_ms) - self.margin_ms)
        return Fetch(self.rare, self.rare_from_ms, from_ms, self.period[1] + self.margin_ms, self.below_span)

    def store(self, database: HistoryDatabase, page: Page, new: list[Block]) -> None:
        """Add a page's blocks, and shrink the gaps, in one transaction. Then move on to the next page."""
        self.missing = periods.union([*self.missing, *page.missing])
        database.transact(lambda: self._store(database, page, new))
        self.extends, self.kept_ms = False, database.recorded_period()[0]
        self.copied_bytes += sum(block.summary.stored_bytes for block in new)
        self.rest_bytes, self.below_span = page.rest_bytes, page.below_span or ABOVE_ALL_SPANS
        if not page.below_span:
            self.rare, self.done = False, not (self.rare and page.rest_bytes)

    def _store(self, database: HistoryDatabase, page: Page, new: list[Block]) -> None:
        if self.extends:
            # From here on the period is an ordinary gap, and each deletion raises `since_ms` again.
            since_ms = database.recorded_period()[0]
            database.db.insert("gaps", [(self.period[0], since_ms, NOT_RECORDED)])
            database.db.execute("UPDATE progress SET since_ms = ?", (self.period[0],))
        spans: defaultdict[int, list[Block]] = defaultdict(list)
        for block in new:
            spans[block.summary.span].append(block)
        database.blocks.add_copies(spans)
        if not page.rest_bytes:
            database.close_gaps(periods.without([self.period], self.missing))
        elif not self.rare:
            to_come = 0, page.rest_ms + self.margin_ms
            database.close_gaps(periods.without([self.period], [*self.missing, to_come]))


def jobs(needs: Needs, offer: Offer, margin_ms: int, oldest_ms: int) -> Iterator[Job]:
    """Yield a job for each period in which the source has more, newest first. `oldest_ms` is the age limit."""
    if not (needs.since_ms and offer.since_ms):
        return
    unreached = [] if offer.reached_ms is None else [(max(0, offer.reached_ms - margin_ms), TIME_LIMIT_MS)]
    missing = periods.union([*offer.missing, *unreached])
    kept_gaps = periods.without(needs.gaps, [(0, max(needs.since_ms, oldest_ms) - 1)])
    for gap in reversed(kept_gaps):
        if periods.without([gap], missing):
            # A full history keeps its rare ends for longer than its `since_ms` says.
            rare_from_ms = oldest_ms if gap[0] <= needs.since_ms else gap[0] - margin_ms
            yield Job(gap, missing, margin_ms, max(0, rare_from_ms))
    from_ms = max(offer.since_ms, needs.keeps_from_ms)
    if from_ms < needs.since_ms:
        yield Job((from_ms, needs.since_ms), missing, margin_ms, max(0, oldest_ms), extends=True)


def checked_blocks(page: Page) -> list[Block] | None:
    """Return a page's blocks, or None if one of them is damaged."""
    found = []
    for summary, parts, key_sums in page.blocks:
        if len(summary) < len(Summary._fields) or len(parts) < len(PARTS):
            return None
        block = Block(Summary._make(summary[: len(Summary._fields)]), parts[: len(PARTS)], key_sums)
        if block.summary.outcome not in OUTCOMES or not all(map(blocks.is_intact, block.parts)):
            return None
        found.append(block)
    return found
