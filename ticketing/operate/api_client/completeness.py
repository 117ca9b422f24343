"""Decide whether the nodes' merged answer has every grant of a period."""

import math
from collections import defaultdict
from collections.abc import Iterable, Sequence
from typing import NamedTuple

from ticketing.operate.api_client.client import AdminClient, Reply
from ticketing.operate.api_client.events import EventFeed, Report, Selection
from ticketing.protocol.reports.audit import Code
from ticketing.protocol.reports.models import NOT_SEARCHED, STOPPED, Coverage, HistoryGap, StreamEvent, parse

ARRIVAL_MS = 600_000
"""A node that joins begins its history within this time, even after a slow snapshot."""
REPORT_MS = 5_000
"""A node reports its domain within this time of the beginning of its history."""
AROUND_LINES = 100
"""More than a node reports while it starts."""


class Lack(NamedTuple):
    """Why an answer may lack grants. It is complete if every field is empty."""

    nodes: Sequence[str] = ()
    """These nodes did not respond, and may have grants that the others lack."""
    gaps: Sequence[HistoryGap] = ()
    before_ms: float = 0
    """The cluster granted locks before this time, and the period begins before it, but the history does not."""


async def find_lack(
    client: AdminClient, replies: Sequence[Reply], recorded: Coverage, period: Selection
) -> Lack:
    """Examine the replies, whose merged coverage is `recorded`. A period without a start means whatever is kept."""
    nodes = [(reply.name, reply.address) for reply in replies if reply.body is not None]
    missing = [reply.name for reply in replies if reply.error and reply.error.code != "history_off"]
    # A node that has not answered may have led while the others were stopped.
    harmless = STOPPED if len(nodes) == len(replies) else None
    gaps = [gap for gap in recorded.gaps if gap.why != harmless and gap.to_ms >= (period.since_ms or 0)]

    async def reports(lines: int, selection: Selection) -> list[Report]:
        return (await EventFeed(client, lambda: nodes).recent(lines, selection)).reports

    since_ms, before_ms = int(recorded.since_ms or 0), 0
    needed = (not since_ms and recorded.stale) or any(gap.why != NOT_SEARCHED for gap in gaps)
    # A period without a start still lacks grants if it ends before the history begins.
    start_ms = period.until_ms if period.since_ms is None else period.since_ms
    too_early = start_ms is not None and start_ms < since_ms
    if too_early or (period.since_ms is None and since_ms and missing and not needed):
        # Nodes that have copied from each other begin at the same time.
        oldest = {reply.name for reply in replies if parse(Coverage, reply.body).since_ms == since_ms}
        around = Selection(since_ms - ARRIVAL_MS, since_ms + REPORT_MS)
        first = [
            each
            for each in await reports(AROUND_LINES, around)
            if each.node in oldest and around.includes(each.time_ms)
        ]
        # Every member records every grant, so the others have nothing older, unless they were there earlier.
        needed |= any(each.event.action.code == Code.JOINED for each in first)
        if too_early and not begins_with_the_cluster(first, since_ms):
            before_ms = since_ms
    if missing and not needed and recorded.stale:
        # The others' copy of a silent node's events does not say how that node ended.
        leaders = await reports(1, Selection(kinds=frozenset({"leader"})))
        led_until_ms = _led_until_ms(each for each in leaders if each.node in dict(nodes))
        needed = led_until_ms < (math.inf if period.until_ms is None else period.until_ms)
    return Lack(missing if needed else (), gaps, before_ms)


def begins_with_the_cluster(reports: Iterable[Report], since_ms: float) -> bool:
    """Return whether some node formed the cluster's first domain just after a time. The reports are in order."""
    by_node: defaultdict[str, list[StreamEvent]] = defaultdict(list)
    for report in reports:
        if since_ms <= report.time_ms <= since_ms + REPORT_MS:
            by_node[report.node].append(report.event)
    return any(map(_forms_the_first_domain, by_node.values()))


def _forms_the_first_domain(events: Sequence[StreamEvent]) -> bool:
    formed = [each for each in events if each.kind == "member" and each.what == "domain"]
    arrived = [each.time_ms for each in events if each.action.code in (Code.JOINED, Code.RESUMED)]
    return bool(formed) and not formed[0].recovered and formed[0].time_ms < min(arrived, default=math.inf)


def _led_until_ms(reports: Iterable[Report]) -> float:
    """Return the time up to which some node is known to have followed a leader. It is infinite if one still does."""
    until_ms: dict[str, float] = {}
    led_since_ms: dict[str, float] = {}
    for report in reports:
        node, event = report.node, report.event
        if event.kind == "leader" and event.leader.place:
            until_ms[node], led_since_ms[node] = math.inf, report.time_ms
        elif event.kind == "leader" and node in led_since_ms:
            since_ms = led_since_ms.pop(node)
            # The first reports of a process do not say when its predecessor ended.
            until_ms[node] = report.time_ms if event.number > 2 else since_ms
    return max(until_ms.values(), default=0)
