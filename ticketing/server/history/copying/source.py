"""Read what a peer asks for. Every function blocks, and runs within `HistoryStore.use`."""

from collections.abc import Sequence
from itertools import accumulate

from ticketing.server.history import copied_events, periods
from ticketing.server.history.blocks import Summary
from ticketing.server.history.copying.messages import CopiedBlock, Fetch, Offer, Page, Survey
from ticketing.server.history.periods import Period
from ticketing.server.node.management.history import Search
from ticketing.server.node.management.recorder import HELD, PLAIN, RARE
lazy from ticketing.server.history.database import HistoryDatabase

PAGE_BYTES = 256 * 1024
"""A page ends with the span that reaches this size."""
PAGE_SPANS = 32

_RARE = f"+outcome IN {RARE} AND last_ms >= :rare_from_ms AND granted_ms <= :to_ms"
_PLAIN = f"+outcome IN {PLAIN} AND last_ms >= :from_ms AND granted_ms <= :to_ms"


def offer(database: HistoryDatabase, survey: Survey, own_name: str, *, current: bool) -> Offer:
    """`current` means that the file has all that the asking node had applied."""
    since_ms, reached_ms = database.recorded_period()
    events, cursor = copied_events.following(database.db, own_name, survey.events_after)
    more = len(events) >= copied_events.SENT_MAX
    return Offer(since_ms, _missing(database), None if current else reached_ms, events, cursor, more)


def page(database: HistoryDatabase, fetch: Fetch) -> Page:
    """Return the next spans of a pass. A damaged block becomes a gap first, so the page names its period."""
    return database.transact(lambda: _page(database, fetch))


def _page(database: HistoryDatabase, fetch: Fetch) -> Page:
    table, selected = database.blocks, f"span < :below_span AND {_RARE if fetch.rare else _PLAIN}"
    values = {"rare_from_ms": fetch.rare_from_ms, "from_ms": fetch.from_ms, "to_ms": fetch.to_ms}
    newest = f"""(SELECT DISTINCT span FROM blocks INDEXED BY by_span WHERE {selected}
        ORDER BY span DESC LIMIT {PAGE_SPANS})"""  # noqa: S608
    listed = database.db.rows(["span"], newest, values | {"below_span": fetch.below_span})
    spans = sorted((span for (span,) in listed), reverse=True)
    stored = table.of_spans(spans)
    wanted = [_of_pass(stored[span], rare=fetch.rare) for span in spans]
    sizes = accumulate(sum(block.stored_bytes for block in span) for span in wanted)
    count = min(len(spans), 1 + sum(size < PAGE_BYTES for size in sizes))
    below_span = spans[count - 1] if count < len(spans) or count == PAGE_SPANS else 0
    rest = f"{selected} OR {_PLAIN}" if fetch.rare else selected
    query = (
        f"SELECT ifnull(max(last_ms), 0), ifnull(sum(stored_bytes), 0) FROM blocks NOT INDEXED WHERE {rest}"  # noqa: S608
    )
    rest_ms, rest_bytes = database.db.execute(query, values | {"below_span": below_span}).fetchone()
    blocks = [
        CopiedBlock(list(block.summary), block.parts, block.key_sums)
        for block in table.packed([block for span in wanted[:count] for block in span])
    ]
    return Page(blocks, below_span, _missing(database), rest_ms, rest_bytes)


def _of_pass(span: Sequence[Summary], *, rare: bool) -> list[Summary]:
    """A running entry travels with all ends of its span. Alone, it could make an ended grant look held."""
    if rare:
        return [block for block in span if block.outcome in RARE]
    has_running = any(block.outcome == HELD for block in span)
    return [block for block in span if has_running or block.outcome in PLAIN]


def _missing(database: HistoryDatabase) -> list[Period]:
    """Return the periods before the last write from which grants may be missing."""
    gaps, rest_ms = database.newest_gaps()
    unconverted = [(int(gap.from_ms), int(gap.to_ms)) for gap in database.unconverted(Search())]
    return periods.union([(0, database.recorded_period()[0] - 1), (0, rest_ms), *gaps, *unconverted])
