"""Read what the statistics need from all nodes, and merge it."""

from collections.abc import AsyncGenerator, Callable, Iterator, Mapping, Sequence
from contextlib import aclosing
from dataclasses import dataclass
from itertools import repeat
from operator import add, attrgetter, itemgetter
from typing import Any, NamedTuple

import msgspec

from ticketing.operate.api_client.client import AdminClient, Reply
from ticketing.operate.api_client.errors import AdminError
from ticketing.operate.api_client.history import merged_history
from ticketing.operate.api_client.history_export import export_gave_up, merge_pages, pages_of
from ticketing.operate.api_client.usage.figures import Window
from ticketing.operate.api_client.usage.groups import Groups
from ticketing.protocol.reports.models import Coverage, HistoryEvent, Page, UsagePage, Use, parse


class Reading(NamedTuple):
    """What a read found besides its rows."""

    replies: list[Reply]
    """Each node's `Coverage`, or its error."""
    coverage: Coverage | None
    """The merged one, or None if every node failed."""
    window: Window
    """The part of the requested period that the history reaches."""
    keyless_calls: int
    """Calls that gave up in a rush, and whose keys were not recorded."""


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
        groups.add_gave_up([event for event in events if event.key])
        keyless_calls += sum(event.calls or 1 for event in events if not event.key)
        newest_ms = max(newest_ms, *(int(event.time_ms) for event in events))

    replies = await merge_pages(client, lambda address: _pages(client, address, query), _merged, add_uses)
    replies = await export_gave_up(client, replies, {**query, "kinds": None}, add_gave_up)
    merged = merged_history(replies, 0)
    coverage = None if merged is None else parse(Coverage, merged)
    to_ms = max(now_ms, newest_ms)  # This machine's clock may lag.
    if query.get("until_ms") is not None:
        to_ms = min(to_ms, query["until_ms"])
    from_ms = max(query.get("since_ms") or 0, int((coverage and coverage.since_ms) or 0))
    return Reading(replies, coverage, Window(min(from_ms, to_ms), to_ms), keyless_calls)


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
