"""`ticketing events`: the dashboard's event feed as lines."""

from __future__ import annotations

from typing import Annotated

import typer

from ticketing.admin.client import AdminClient, run_blocking
from ticketing.admin.events import Entry, EventFeed
from ticketing.cli.arguments import whole_number
from ticketing.cli.cells import text, utc
from ticketing.cli.errors import ExitCode, say, warn
from ticketing.cli.options import AdminContext, example, new_app
from ticketing.cli.result import Result

LIMIT_MAX = 100_000

app = new_app()


@app.command(epilog=example("ticketing events --follow"))
def events(
    follow: Annotated[bool, typer.Option("--follow", "-f", help="Keep printing new events.")] = False,
    limit: Annotated[
        str, typer.Option(metavar="N", help="Begin with the newest N events (0 for all).")
    ] = "50",
    *,
    context: AdminContext,
) -> int:
    """Print elections, expiries and other recent events.

    It reads every node, so it also works without a leader. Times are in UTC. With --json, each line is one event.
    """
    count = whole_number(limit, "--limit", 0, LIMIT_MAX)

    def emit(entry: Entry) -> None:
        context.emit(Result(entry, f"{utc(entry['time_ms'])}  {text(entry['message'])}"))

    async def read(client: AdminClient) -> None:
        feed = EventFeed(client)
        recent = await feed.recent(count or LIMIT_MAX)
        for entry in recent.events:
            emit(entry)
        for reply in recent.replies:
            if reply.error:
                warn(
                    f"the {'older ' * bool(reply.body)}events of {reply.name} are missing: {text(reply.error)}"
                )
        if follow:
            await feed.follow(recent.replies, emit)
        elif not recent.events:
            say("no recent events")

    run_blocking(context.access, read)
    return ExitCode.DONE
