"""`ticketing locks history`: who held a key, and how each grant ended."""

from __future__ import annotations

import re
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from typing import Annotated

import typer

from ticketing.admin import old_nodes
from ticketing.admin.client import Reply, run_blocking, with_query
from ticketing.admin.history import event_details, event_holder, merged_history, read_histories
from ticketing.admin.keys import display_key
from ticketing.admin.models import (
    HISTORY_AGO_MAX_S,
    HISTORY_KINDS,
    PAGE_MAX,
    History,
    parse,
)
from ticketing.cli.arguments import parse_key, whole_number
from ticketing.cli.arguments import seconds as duration
from ticketing.cli.cells import seconds, text, utc
from ticketing.cli.commands.locks.options import (
    Holder,
    KeyOption,
    check_choice,
    explained,
    parse_holder,
)
from ticketing.cli.commands.locks.text import (
    used_columns,
)
from ticketing.cli.completers import choices, complete_key
from ticketing.cli.errors import CommandFailed, usage_error
from ticketing.cli.options import (
    AdminContext,
    Interval,
    Watch,
    example,
    new_app,
)
from ticketing.cli.output import printable
from ticketing.cli.result import Lines, Note, Result, warning
from ticketing.cli.watch import interval, repeat
from ticketing.inputs.values import parse_duration, trim

GAPS_SHOWN = 5
_NEEDS_UPGRADE = "--since, --until and --holder need nodes of version 1.2"
_GAP_CAUSES = {"sampled": "the load was high, so the nodes kept a sample"}

app = new_app()


@app.command(epilog=example("ticketing locks history stock/42 --since 12h"))
def history(
    key: Annotated[
        str | None, typer.Argument(metavar="[KEY]", help="Default: all keys.", autocompletion=complete_key)
    ] = None,
    key_option: KeyOption = None,
    prefix: Annotated[str, typer.Option(metavar="TEXT", help="List only keys with this prefix.")] = "",
    holder: Holder = None,
    since: Annotated[
        str | None,
        typer.Option(
            metavar="TIME", help="Begin at this time: 12h (ago), 03:00 or '2027-01-15 03:00', in UTC."
        ),
    ] = None,
    until: Annotated[str | None, typer.Option(metavar="TIME", help="End at this time.")] = None,
    kinds: Annotated[
        str,
        typer.Option(
            "--kind",
            metavar="KINDS",
            help="Any of granted, released, expired and revoked, with commas.",
            autocompletion=choices(*HISTORY_KINDS),
        ),
    ] = "",
    limit: Annotated[
        str, typer.Option(metavar="N", help=f"List the newest N events, at most {PAGE_MAX}.")
    ] = "50",
    ago: Annotated[
        str,
        typer.Option(metavar="DURATION", help="List only events at least this old, such as 10m. Needs KEY."),
    ] = "0",
    watch: Watch = False,
    every: Interval = "2",
    *,
    context: AdminContext,
) -> Result:
    """List past grants, releases, expiries and revocations.

    A grant from before --since is listed if it was still held then. Each node keeps the history on disk, by default
    for up to a week. A warning names any period that is incomplete.
    """
    interval_s, count = interval(every), whole_number(limit, "--limit", 1, PAGE_MAX)
    name = "" if key is None and key_option is None else parse_key(key, key_option)
    if name and prefix:
        raise usage_error("give either KEY or --prefix")
    ago_s = round(duration(ago, "--ago", 0, HISTORY_AGO_MAX_S))
    if ago_s and not name:
        raise usage_error("--ago needs a KEY", hint="for example: ticketing locks history stock/42 --ago 10m")
    for kind in kinds.split(",") if kinds else ():
        check_choice("--kind", kind, HISTORY_KINDS)
    now = datetime.now(UTC)
    since_ms, until_ms = parse_time(since, "--since", now), parse_time(until, "--until", now)
    if since_ms is not None and until_ms is not None and since_ms > until_ms:
        raise usage_error(
            f"--since ({utc(since_ms)} UTC) is after --until ({utc(until_ms)} UTC)",
            hint="swap them, or add the dates",
        )
    filters = {"holder": parse_holder(holder) or None, "since_ms": since_ms, "until_ms": until_ms}
    filtered = any(value is not None for value in filters.values())
    access = context.access
    query = {"key": name, "prefix": prefix, "kinds": kinds, "limit": count, "ago_s": ago_s or None}
    target = with_query("/v1/history", query | filters)

    def fetch() -> Result:
        replies = run_blocking(access, lambda client: read_histories(client, target))
        if (merged := merged_history(replies, count)) is None:
            raise _failure(replies, filtered=filtered)
        recorded = parse(History, merged)
        notes = [warning(doubt) for doubt in _doubts(recorded, replies, since_ms, count, filtered=filtered)]
        return Result(merged, _show_history(recorded, limit=count, with_key=not name), notes=notes)

    return repeat(context, fetch, interval_s) if watch else fetch()


def parse_time(given: str | None, option: str, now: datetime) -> int | None:
    """Return the Unix milliseconds of a duration before `now`, a date and time, or the latest such time of day."""
    if given is None:
        return None
    value = trim(given).upper().removesuffix("UTC").strip()
    try:
        if re.match(r"\d{4}-", value):
            moment = datetime.fromisoformat(value)
        elif re.match(r"\d\d?:", value):
            moment = datetime.fromisoformat(f"{now.date()} {'0' * (value[1] == ':')}{value}")
            moment = now - (now - moment.replace(tzinfo=moment.tzinfo or UTC)) % timedelta(days=1)
        elif value[-1:].isalpha():  # A bare number could be seconds, an hour or a Unix time.
            moment = now - timedelta(seconds=parse_duration(value))
        else:
            moment = None
    except (ValueError, OverflowError):
        moment = None
    if moment is None:
        hint = "write 12h for 12 hours ago, 03:00, or '2027-01-15 03:00'; times are UTC unless they end like +09:00"
        raise usage_error(f"{option} must be a time or a duration with a unit, not {given!r}", hint=hint)
    return max(0, round(moment.replace(tzinfo=moment.tzinfo or UTC).timestamp() * 1000))


def _failure(replies: list[Reply], *, filtered: bool) -> Exception:
    error = min(
        (reply.error for reply in replies if reply.error), key=lambda error: error.code == "unreachable"
    )
    if filtered and old_nodes.lacks_parameter(error):
        return CommandFailed(
            f"cannot search the history: {_NEEDS_UPGRADE}", hint="upgrade the nodes, or use KEY and --ago"
        )
    return explained(error, "history")


def _doubts(
    recorded: History, replies: list[Reply], since_ms: int | None, limit: int, *, filtered: bool
) -> Iterator[str]:
    """Say where the answer may be incomplete."""
    for reply in replies:
        if reply.error:
            old = filtered and old_nodes.lacks_parameter(reply.error)
            yield f"the history of {reply.name} is left out: {_NEEDS_UPGRADE if old else text(reply.error)}"
        elif fault := parse(History, reply.body).fault:
            yield f"{reply.name} cannot write its history: {text(fault)}"
    if recorded.stale:
        yield "no leader answered, so the newest events may be missing; run `ticketing status`"
    # A full page says nothing about the time before its oldest event.
    oldest_ms = recorded.events[-1].time_ms if len(recorded.events) >= limit else since_ms
    asked_from_ms = recorded.events[-1].time_ms if oldest_ms is None and recorded.events else oldest_ms
    if asked_from_ms is not None and asked_from_ms < (recorded.since_ms or 0):
        yield f"the history is incomplete before {utc(recorded.since_ms or 0)} UTC"
    gaps = [gap for gap in recorded.gaps if gap.to_ms >= (oldest_ms or 0)]
    if len(gaps) > GAPS_SHOWN:
        yield f"the history has {len(gaps)} gaps, of which the newest follow; --json lists all"
    for gap in gaps[-GAPS_SHOWN:]:
        cause = _GAP_CAUSES.get(gap.why, "the nodes crashed, were cut off or could not write")
        yield f"events may be missing from {utc(gap.from_ms)} to {utc(gap.to_ms)} UTC: {cause}"


def _show_history(recorded: History, *, limit: int, with_key: bool) -> Lines:
    if recorded.events:
        yield from used_columns(
            ("TIME (UTC)", "EVENT", "KEY", "TOKEN", "HOLDER", "HELD", "DETAILS"),
            [
                (
                    utc(event.time_ms),
                    text(event.what),
                    display_key(event.key) if with_key else "",
                    text(event.token),
                    text(event_holder(event)),
                    seconds(event.held_ms),
                    printable(", ".join(event_details(event))),
                )
                for event in reversed(recorded.events)
            ],
        )
    if len(recorded.events) >= limit:
        yield Note("older events may exist; raise --limit, or choose a KEY, --kind or --until")
    elif not recorded.events:
        begins = f"; the history begins at {utc(recorded.since_ms)} UTC" if recorded.since_ms else ""
        yield Note(f"no events found{begins}")
