"""Read what the statistics need from all nodes, and merge it."""

import asyncio
from collections.abc import AsyncGenerator, Callable, Iterator, Mapping, Sequence
from contextlib import aclosing, suppress
from dataclasses import dataclass
from functools import partial
from itertools import groupby, repeat
from operator import add, attrgetter, itemgetter
from typing import Any, NamedTuple

import msgspec

from ticketing.operate.api_client.client import AdminClient, Reply, with_query
from ticketing.operate.api_client.errors import AdminError
from ticketing.operate.api_client.history import merged_history, out_of_order
from ticketing.operate.api_client.history_export import export_gave_up, merge_pages, pages_of
from ticketing.operate.api_client.leader import SCAN_S
from ticketing.operate.api_client.usage.controls import NO_CONTROLS, ControlHistory
from ticketing.operate.api_client.usage.figures import Window
from ticketing.operate.api_client.usage.groups import GAVE_UP, PAUSED, REFUSED, Groups
from ticketing.protocol.reports import models
from ticketing.protocol.reports.models import Coverage, HistoryEvent, Page, UsagePage, Use, parse, to_int
from ticketing.protocol.reports.past_controls import ControlChange, ControlPage


class Reading(NamedTuple):
    """What a read found besides its rows."""

    replies: list[Reply]
    """Each node's `Coverage`, or its error."""
    coverage: Coverage | None
    """The merged one, or None if every node failed."""
    window: Window
    """The part of the requested period that the history reaches."""
    keyless_calls: int
    """Calls that gave up or were refused in a rush, and whose keys were not recorded."""
    controls: ControlHistory = NO_CONTROLS


async def read_usage(
    client: AdminClient,
    query: Mapping[str, Any],
    groups: Groups,
    now_ms: int,
    on_progress: Callable[[int, int], None],
) -> Reading:
    """Fill `groups`. After each page, `on_progress` gets the number of rows and the time of the latest grant."""
    rows = keyless_calls = newest_ms = 0

    def add_uses(uses: list[Use]) -> None:
        nonlocal rows, newest_ms
        groups.add_uses(uses)
        rows, newest_ms = rows + len(uses), max([newest_ms] + [use.last_ms for use in uses])
        on_progress(rows, uses[-1].granted_ms)

    def add_gave_up(events: list[HistoryEvent]) -> None:
        nonlocal keyless_calls, newest_ms
        for why, same in groupby((event for event in events if event.key), partial(_why, controls)):
            groups.add_gave_up(list(same), why)
        keyless_calls += sum(event.calls or 1 for event in events if not event.key)
        newest_ms = max(newest_ms, *(int(event.time_ms) for event in events))

    replies = await merge_pages(client, lambda address: _pages(client, address, query), _merged, add_uses)
    nodes = await asyncio.gather(*(_controls_of(client, reply, query.get("key")) for reply in replies))
    controls = _merged_controls([page for _, page in nodes if page], max(now_ms, newest_ms))
    replies = []
    for reply, page in nodes:
        # A node of 2.0 has neither controls nor refusals, and would reject that kind.
        kinds = ",".join((*models.GAVE_UP_KINDS, models.REFUSED)) if page else None
        replies += await export_gave_up(client, [reply], {**query, "kinds": kinds}, add_gave_up)
    merged = merged_history(replies, 0)
    coverage = None if merged is None else parse(Coverage, merged)
    to_ms = max(now_ms, newest_ms)  # This machine's clock may lag.
    if query.get("until_ms") is not None:
        to_ms = min(to_ms, query["until_ms"])
    from_ms = max(query.get("since_ms") or 0, int((coverage and coverage.since_ms) or 0))
    return Reading(replies, coverage, Window(min(from_ms, to_ms), to_ms), keyless_calls, controls)


def _why(controls: ControlHistory, call: HistoryEvent) -> int:
    """A pause is the cause if it took at least half of the call's wait."""
    if call.what == models.REFUSED:
        return REFUSED
    ended_ms, waited_ms = int(call.time_ms), max(1, int(call.waited_ms or 0))
    paused_ms = controls.of(call.key).pauses.within(ended_ms - waited_ms, ended_ms)
    return PAUSED if 2 * paused_ms >= waited_ms else GAVE_UP


async def _controls_of(
    client: AdminClient, reply: Reply, key: str | None
) -> tuple[Reply, ControlPage | None]:
    """Return the reply, or a new one with an error, and the node's first page with the changes of all its pages."""
    if reply.body is None:
        return reply, None

    async def fetch(after: int | None) -> ControlPage:
        target = with_query("/v1/history/controls", {"key": key, "after": after})
        return parse(ControlPage, await client.call(reply.address, "GET", target, timeout_s=SCAN_S))

    try:
        first = page = await fetch(None)
        changes: list[ControlChange] = [*page.changes]
        while after := to_int(page.next):
            page = await fetch(after)
            changes += page.changes
            if page.next and (to_int(page.next) or 0) <= after:
                raise out_of_order(reply.address)
    except AdminError as error:
        return reply if error.code == "not_found" else Reply(reply.name, reply.address, None, error), None
    return reply, msgspec.structs.replace(first, changes=tuple(changes))


def _merged_controls(pages: Sequence[ControlPage], to_ms: int) -> ControlHistory:
    def rank(page: ControlPage) -> tuple[bool, list[int]]:
        # The leader's state comes first, because it has the clock of the latest changes.
        return not page.stale, [to_int(each) or 0 for each in (page.state.version if page.state else ())]

    if not pages:
        return NO_CONTROLS
    state = max(pages, key=rank).state
    since_ms = min((page.since_ms for page in pages if page.since_ms), default=0)
    changes = (change for page in pages for change in page.changes)
    return ControlHistory(changes, state, since_ms, to_ms)


async def is_semaphore(client: AdminClient, replies: Sequence[Reply], key: str) -> bool:
    """Return whether a key's latest grant is known to be a permit. A `Use` with the limit 1 can also be a lock."""
    for reply in replies:
        if reply.body is not None:
            with suppress(AdminError):
                target = with_query("/v1/history", {"key": key, "limit": 1})
                body = await client.call(reply.address, "GET", target, timeout_s=SCAN_S)
                if events := parse(models.History, body).events:
                    return events[0].slot is not None
    return False


async def _pages(
    client: AdminClient, address: str, query: Mapping[str, Any]
) -> AsyncGenerator[tuple[Page, Sequence[Use]]]:
    async with aclosing(pages_of(client, address, "/v1/history/usage", UsagePage, query)) as pages:
        async for page in pages:
            yield page, uses_of(page, address)


@dataclass(frozen=True)
class _Columns(Sequence[Use]):
    """A key's indexed ends. The nodes' copies are compared in this form, so only one of them becomes objects."""

    key: str
    columns: list[Sequence[Any]]
    """The fencing tokens, starts, holds, waits and `Ends.kinds`."""

    def __len__(self) -> int:
        return len(self.columns[0])

    def __getitem__(self, at: Any) -> Any:
        if isinstance(at, slice):
            return _Columns(self.key, [column[at] for column in self.columns])
        return next(iter(_Columns(self.key, [(column[at],) for column in self.columns])))

    def __iter__(self) -> Iterator[Use]:
        tokens, granted_ms, held_ms, waited_ms, kinds = self.columns
        is_uniform = bool(kinds) and kinds.count(kinds[0]) == len(kinds)
        names, *permits = (
            repeat(kinds[0][at]) if is_uniform else map(itemgetter(at), kinds) for at in range(4)
        )
        times = granted_ms, map(add, granted_ms, held_ms, strict=True)
        return map(
            Use, tokens, repeat(self.key), names, *times, repeat(True), waited_ms, *permits, strict=False
        )


def uses_of(page: UsagePage, address: str) -> Sequence[Use]:
    """Return all uses of a node's page, in the order of their fencing tokens. Raises `AdminError`."""
    ends = page.ends
    if not ends.tokens:
        return page.uses
    columns: list[Sequence[Any]] = [ends.tokens, ends.granted_ms, ends.held_ms, ends.waited_ms]
    numbers = set(ends.kind)
    if len({*map(len, columns), len(ends.kind)}) > 1 or not numbers <= set(range(len(ends.kinds))):
        hint = "check that the node runs the same version as this command"
        raise AdminError("no_history", "its page has incomplete columns", hint, address=address)
    kinds = [ends.kinds[each] for each in ends.kind]
    uses = _Columns(ends.key, [*columns, kinds])
    return sorted([*uses, *page.uses], key=attrgetter("token")) if page.uses else uses


def _merged(records: list[Sequence[Use]]) -> list[Use]:
    """Keep one copy of each grant, with all that any node knows of it."""
    first, *others = [uses for uses in records if uses] or [[]]
    found = list(first)
    if all(uses == first or list(uses) == found for uses in others):
        return found
    merged: dict[tuple[int, str], Use] = {}
    for uses in records:
        for use in uses:
            identity = use.token, use.key
            if (known := merged.setdefault(identity, use)) != use:
                merged[identity] = msgspec.structs.replace(
                    max(known, use, key=lambda each: (each.ended, each.last_ms)),
                    waited_ms=use.waited_ms if known.waited_ms is None else known.waited_ms,
                    limit=known.limit or use.limit,
                )
    return [merged[identity] for identity in sorted(merged)]
