"""Follow the leader's event stream, which reports what polling misses and when a refresh is worthwhile."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import aclosing, suppress

import msgspec

from ticketing.admin.client import AdminClient
from ticketing.admin.errors import AdminError
from ticketing.admin.models import StreamEvent, parse
from ticketing.tui.state import DashboardState

PATH = "/v1/events?kinds=leader,gate,member,overload,audit"
RETRY_S = 1.0
RETRY_REFUSED_S = 30.0
"""The pause after a node refuses the stream, for example because it has too many readers."""


async def follow_events(
    client: AdminClient, state: DashboardState, *, redraw: Callable[[], None], refresh: Callable[[], None]
) -> None:
    """Log the current leader's events until cancelled. Call `refresh` when a new snapshot would differ."""
    while True:
        if (source := state.leader) is None:
            await asyncio.sleep(RETRY_S)
            continue
        name, address = source.name, source.reply.address
        try:
            async with aclosing(client.lines(address, PATH)) as lines:
                async for line in lines:
                    if (leader := state.leader) and leader.reply.address != address:
                        break
                    with suppress(msgspec.DecodeError):  # Keep-alive lines are blank.
                        event = parse(StreamEvent, msgspec.json.decode(line))
                        state.log.add_streamed(event, name)
                        (refresh if event.kind in ("leader", "gate", "member") else redraw)()
        except AdminError as error:
            refresh()
            await asyncio.sleep(RETRY_S if error.code == "unreachable" else RETRY_REFUSED_S)
