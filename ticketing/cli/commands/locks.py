"""`ticketing locks`: list locks, show one with its queue or its history, or revoke a grant."""

from __future__ import annotations

import asyncio
import contextlib
import os
import time
from collections.abc import Sequence
from itertools import compress
from pathlib import Path
from typing import Annotated, Any

import typer

from ticketing.admin import old_nodes
from ticketing.admin.client import call_all, with_query
from ticketing.admin.errors import AdminError
from ticketing.admin.history import event_details, event_holder, merged_history
from ticketing.admin.keys import display_key, with_token_name
from ticketing.admin.leader import LeaderClient, key_path
from ticketing.admin.models import (
    HISTORY_AGO_MAX_S,
    HISTORY_KINDS,
    HOT_ORDERS,
    LOCK_ORDERS,
    PAGE_MAX,
    History,
    HotKeys,
    Lock,
    LockDetail,
    LockPage,
    objects,
    parse,
)
from ticketing.cli.arguments import client_access, fencing_token, parse_key, whole_number
from ticketing.cli.arguments import seconds as duration
from ticketing.cli.cells import cell, seconds, text
from ticketing.cli.completers import choices, complete_key, complete_key_and_token
from ticketing.cli.confirm import confirm
from ticketing.cli.errors import CommandFailed, ExitCode, say, usage_error
from ticketing.cli.options import (
    AdminContext,
    Interval,
    Watch,
    Yes,
    example,
    new_app,
)
from ticketing.cli.output import printable
from ticketing.cli.result import Lines, Note, Result, table, warning
from ticketing.cli.watch import interval, repeat
from ticketing.inputs.client_file import Access, ConnectionFlags, find_admin
from ticketing.inputs.problems import ConfigError

HOT = "hot"
LIMIT_MAX = 100_000_000
REASON_CHARS_MAX = 256
_TRUNCATED = "the list is truncated; raise --limit to see more"

app = new_app(no_args_is_help=True)

Key = Annotated[str | None, typer.Argument(metavar="KEY", help="The lock key.", autocompletion=complete_key)]
KeyOption = Annotated[
    str | None,
    typer.Option(
        "--key", metavar="KEY", help="Use for a key that starts with a hyphen.", autocompletion=complete_key
    ),
]
Sort = Annotated[
    str, typer.Option(metavar="ORDER", help="queue, age, lease or key.", autocompletion=choices(*LOCK_ORDERS))
]


def parse_order(sort: str, *others: str) -> str:
    """Return the admin API's name for a `--sort` value, which may also be one of `others`."""
    _check_choice("--sort", sort, (*LOCK_ORDERS, *others))
    return LOCK_ORDERS.get(sort, sort)


def _check_choice(option: str, value: str, allowed: Sequence[str]) -> None:
    if value not in allowed:
        raise usage_error(f"{option} must be one of {', '.join(allowed)}, not {value!r}")


@app.callback(epilog=example("ticketing locks list stock/"))
def locks() -> None:
    """Inspect locks, queues and their history, or revoke a lock."""


@app.command("list", epilog=example("ticketing locks list stock/ --sort queue --limit 20 --watch"))
def list_locks(
    prefix: Annotated[
        str,
        typer.Argument(
            metavar="[PREFIX]", help="List only keys with this prefix.", autocompletion=complete_key
        ),
    ] = "",
    sort: Annotated[
        str,
        typer.Option(
            metavar="ORDER", help="queue, age, lease, key or hot.", autocompletion=choices(*LOCK_ORDERS, HOT)
        ),
    ] = "key",
    by: Annotated[
        str,
        typer.Option(
            metavar="TOTAL",
            help="For --sort hot: grants, wait or timeouts.",
            autocompletion=choices(*HOT_ORDERS),
        ),
    ] = HOT_ORDERS[0],
    limit: Annotated[
        str,
        typer.Option(
            metavar="N", help=f"List at most N locks. 0 (all) and more than {PAGE_MAX} need --sort key."
        ),
    ] = str(PAGE_MAX),
    watch: Watch = False,
    every: Interval = "2",
    *,
    context: AdminContext,
) -> Result:
    """List locks with their holders, leases and queues.

    --sort hot lists the busiest keys of about the last minute instead, whether or not they are held now.
    """
    order, interval_s = parse_order(sort, HOT), interval(every)
    _check_choice("--by", by, HOT_ORDERS)
    if by != HOT_ORDERS[0] and order != HOT:
        raise usage_error("--by needs --sort hot")
    count = whole_number(limit, "--limit", 0, LIMIT_MAX)
    if order != "key" and not 0 < count <= PAGE_MAX:
        raise usage_error(f"--limit must be from 1 to {PAGE_MAX} with --sort {sort}")
    leader = LeaderClient(context.access)

    def fetch() -> Result:
        if order == HOT:
            try:
                hot = leader.get("/v1/hot", {"order": by, "prefix": prefix, "limit": count})
            except AdminError as error:
                raise _explained(error, "hottest keys") from None
            return Result(hot, _show_hot(hot))
        rows, pages = _fetch_pages(leader, "/v1/locks", "locks", count, order=order, prefix=prefix)
        # The other orders have a first page only, so they never report a next one.
        more = pages[-1].get("next") is not None if order == "key" else len(rows) == count
        listing = {"locks": rows, "more": more}
        return Result(listing, _show_list(listing, with_age=order == "age"))

    return repeat(context, fetch, interval_s) if watch else fetch()


@app.command(epilog=example("ticketing locks show stock/42"))
def show(
    key: Key = None,
    key_option: KeyOption = None,
    limit: Annotated[
        str, typer.Option(metavar="N", help="List at most N waiters (0 for all) and holders.")
    ] = str(PAGE_MAX),
    watch: Watch = False,
    every: Interval = "2",
    *,
    context: AdminContext,
) -> Result:
    """Show one lock or semaphore and its queue.

    Without an admin.toml it uses client.toml, and shows up to 64 holders and only the number of waiters.
    Exits with 10 if the key has no holder and no waiters.
    """
    name, interval_s = parse_key(key, key_option), interval(every)
    count = whole_number(limit, "--limit", 0, LIMIT_MAX)
    access = _client_only_access(context.flags)
    source = LeaderClient(context.access) if access is None else access

    def fetch() -> Result:
        found = (
            asyncio.run(_inspect(source, name, count))
            if isinstance(source, Access)
            else _fetch_detail(source, name, count)
        )
        code = ExitCode.DONE if found["lock"] or found["waiting"] else ExitCode.NOTHING_HELD
        return Result(found, _show_detail(found, lists_waiters=access is None), code)

    return repeat(context, fetch, interval_s) if watch else fetch()


@app.command(epilog=example("ticketing locks history stock/42"))
def history(
    key: Annotated[
        str | None, typer.Argument(metavar="[KEY]", help="Default: all keys.", autocompletion=complete_key)
    ] = None,
    key_option: KeyOption = None,
    prefix: Annotated[str, typer.Option(metavar="TEXT", help="List only keys with this prefix.")] = "",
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
    """List recent grants, releases, expiries and revocations.

    Nodes keep this history in bounded memory, so it survives a leader change but not a restart of all nodes.
    """
    interval_s, count = interval(every), whole_number(limit, "--limit", 1, PAGE_MAX)
    name = "" if key is None and key_option is None else parse_key(key, key_option)
    if name and prefix:
        raise usage_error("give either KEY or --prefix")
    ago_s = round(duration(ago, "--ago", 0, HISTORY_AGO_MAX_S))
    if ago_s and not name:
        raise usage_error("--ago needs a KEY", hint="for example: ticketing locks history stock/42 --ago 10m")
    for kind in kinds.split(",") if kinds else ():
        _check_choice("--kind", kind, HISTORY_KINDS)
    access = context.access
    query = {"key": name, "prefix": prefix, "kinds": kinds, "limit": count, "ago_s": ago_s or None}
    target = with_query("/v1/history", query)

    def fetch() -> Result:
        replies = call_all(access, target)
        if (merged := merged_history(replies, count)) is None:
            errors = (reply.error for reply in replies if reply.error)
            raise _explained(min(errors, key=lambda error: error.code == "unreachable"), "history")
        return Result(merged, _show_history(merged, limit=count, with_key=not name))

    return repeat(context, fetch, interval_s) if watch else fetch()


@app.command(epilog=example("ticketing locks revoke stock/42 1883295816089600 --reason 'host died'"))
def revoke(
    words: Annotated[
        list[str] | None,
        typer.Argument(
            metavar="KEY TOKEN", help="The key and its fencing token.", autocompletion=complete_key_and_token
        ),
    ] = None,
    key: KeyOption = None,
    reason: Annotated[str, typer.Option(metavar="TEXT", help="Required. It goes to the audit log.")] = "",
    yes: Yes = False,
    *,
    context: AdminContext,
) -> Result:
    """Take a lock away from its holder.

    Any key of a key set revokes the whole set. TOKEN selects one permit or one reader.
    The holder is not notified, so only fencing stops its writes. Exits with 10 if TOKEN no longer holds the key.
    """
    if not words or len(words) != (2 if key is None else 1):
        raise usage_error("expected KEY and TOKEN", hint="ticketing locks revoke KEY TOKEN --reason TEXT")
    name, token = parse_key(words[0] if key is None else None, key), str(fencing_token(words[-1]))
    if not reason.strip():
        raise usage_error("--reason is missing: the audit log records why a lock was revoked")
    leader = LeaderClient(context.access)
    detail = parse(LockDetail, leader.get(key_path(name), {"limit": PAGE_MAX}))
    lock = next((grant for grant in detail.grants if grant.token == token), None)
    revoked = False
    # The holder may be beyond the first page of permits or readers. The leader then decides.
    if lock is not None or _more_permits(detail):
        say(
            _describe(name, lock)
            if lock
            else f"This revokes the grant of {display_key(name)} with token {token}."
        )
        confirm(
            "The whole grant goes to the next waiter, while the holder may keep working until its lease expires.",
            yes=yes,
        )
        response = leader.post(
            f"{key_path(name)}/revoke", {"token": token, "reason": reason[:REASON_CHARS_MAX]}
        )
        # Null means that an earlier attempt with the same id took effect.
        revoked = response.get("revoked") is not False
    fields = {"key": name, "token": token, "revoked": revoked}
    if revoked:
        return Result(
            fields, "revoked", notes=[warning("the holder was not notified; only fencing stops its writes")]
        )
    failure = CommandFailed(
        f"fencing token {token} does not hold {display_key(name)}",
        ExitCode.NOTHING_HELD,
        hint="`ticketing locks show KEY` prints the current one",
    )
    return Result(fields, (), failure=failure)


def _client_only_access(flags: ConnectionFlags) -> Access | None:
    """Return the client's settings if there is no admin.toml. One that exists but is wrong must still be reported."""
    try:
        find_admin(flags, os.environ, Path.cwd())
    except ConfigError as error:
        file = error.problems[0].file
        if flags.admin_config is None and not (file and file.exists()):
            with contextlib.suppress(ConfigError):
                return client_access(flags)
    return None


def _fetch_detail(leader: LeaderClient, key: str, limit: int) -> dict[str, Any]:
    waiters, pages = _fetch_pages(leader, key_path(key), "waiters", limit)
    return {
        "key": key,
        "lock": pages[-1].get("lock"),
        "permits": objects(pages[0].get("permits")),
        "waiters": waiters,
        "waiting": pages[-1].get("waiting") or 0,
        "blocked_by": pages[-1].get("blocked_by"),
    }


async def _inspect(access: Access, key: str, limit: int) -> dict[str, Any]:
    """Ask through the client port, and return what it tells in the admin API's shape."""
    from ticketing.cli.locking.connection import open_broker, wait_for_leader

    async with open_broker(access) as broker:
        await wait_for_leader(broker, access)
        state = await broker.inspect(key)
    holders: list[dict[str, Any]] = [
        {
            "key": key,
            "token": str(holder.token),
            "name": holder.name,
            "note": holder.note or None,
            "lease_s": holder.lease_s,
            "lease_left_ms": round(holder.lease_left_s * 1000),
            "granted_at_ms": round((time.time() - holder.held_s) * 1000),
            "waiting": state.waiting,
            "keys": list(holder.keys) if len(holder.keys) > 1 else [],
            "slot": holder.slot,
            "limit": holder.limit,
            "shared": holder.shared,
            "in_use": state.holder_count if holder.limit or holder.shared else None,
        }
        for holder in state.holders
    ]
    # Holders may differ in their limits, and the smallest one applies.
    lock = min(holders, key=lambda holder: holder["limit"] or 0, default=None)
    for holder in holders:
        if lock is not None and holder["limit"] != lock["limit"]:
            holder.update(own_limit=holder["limit"], limit=lock["limit"])
    return {
        "key": key,
        "lock": lock,
        "permits": [holder for holder in holders if holder["in_use"]][: limit or None],
        "waiters": [],
        "waiting": state.waiting,
        "blocked_by": state.blocked_by,
    }


def _fetch_pages(
    leader: LeaderClient, path: str, field: str, limit: int, **query: object
) -> tuple[list[dict[str, Any]], list[dict[str, Any]]]:
    """Return up to `limit` rows (0 for all) and their pages. Rows stay unparsed, so JSON output keeps every key."""
    rows: list[dict[str, Any]] = []
    pages = []
    page: dict[str, Any] = {"next": ""}
    limit = limit or LIMIT_MAX
    while page.get("next") is not None and len(rows) < limit:
        page = leader.get(path, query | {"after": page["next"], "limit": min(PAGE_MAX, limit - len(rows))})
        rows += objects(page.get(field))
        pages.append(page)
    return rows, pages


def _explained(error: AdminError, what: str) -> Exception:
    """Replace the 404 of an older node."""
    if not old_nodes.lacks_route(error):
        return error
    hint = "upgrade the nodes; `ticketing status` lists their versions"
    return CommandFailed(
        f"cannot list the {what}: this cluster's version does not record that", ExitCode.FAILURE, hint=hint
    )


def _used_columns(header: Sequence[str], rows: Sequence[Sequence[str]]) -> Lines:
    """Yield a table without the columns that are empty in every row."""
    used = [any(row[n] for row in rows) for n in range(len(header))]
    yield from table(list(compress(header, used)), [list(compress(row, used)) for row in rows])


def _show_list(listing: dict[str, Any], *, with_age: bool) -> Lines:
    if listing["locks"]:
        yield from _lock_table(parse(LockPage, listing).locks, with_age=with_age)
    else:
        yield Note("no locks found")
    if listing["more"]:
        yield Note(_TRUNCATED)


def _lock_table(rows: Sequence[Lock], *, with_age: bool) -> Lines:
    yield from _used_columns(
        ("KEY", "TOKEN", "HOLDER", "AGE", "LEFT", "LEASE", "WAITERS", "TYPE", "NOTE"),
        [
            (
                display_key(lock.key),
                text(lock.token),
                f"blocked by {display_key(lock.blocked_by)}"
                if lock.blocked_by
                else with_token_name(text(lock.name), lock.token_name),
                seconds(_held_ms(lock)) if with_age else "",
                seconds(lock.lease_left_ms),
                cell(lock.lease_s, "{} s"),
                cell(lock.waiting),
                lock.label,
                printable(lock.note or ""),
            )
            for lock in rows
        ],
    )


def _permit_table(permits: Sequence[Lock]) -> Lines:
    yield from _used_columns(
        ("SLOT", "TOKEN", "HOLDER", "AGE", "LEFT", "OWN LIMIT", "NOTE"),
        [
            (
                "" if permit.shared else cell(permit.slot),
                text(permit.token),
                with_token_name(text(permit.name), permit.token_name),
                seconds(_held_ms(permit)),
                seconds(permit.lease_left_ms),
                str(permit.own_limit or ""),
                printable(permit.note or ""),
            )
            for permit in permits
        ],
    )


def _held_ms(lock: Lock) -> float | None:
    # This compares the wall clocks of two machines, which is good enough for display.
    return max(0, time.time() * 1000 - lock.granted_at_ms) if lock.granted_at_ms else None


def _show_hot(found: dict[str, Any]) -> Lines:
    hot = parse(HotKeys, found)
    rows = [
        (display_key(one.key), str(one.grants), seconds(one.wait_ms), str(one.timeouts), str(one.waiting))
        for one in hot.keys
    ]
    if rows:
        yield from table(("KEY", "GRANTS", "WAITED", "TIMEOUTS", "WAITERS"), rows)
    window = f"the last {hot.window_s:.0f} s"
    yield Note(f"totals of {window}; a grant counts when it ends" if rows else f"no key was used in {window}")


def _show_history(found: dict[str, Any], *, limit: int, with_key: bool) -> Lines:
    recorded = parse(History, found)
    if recorded.events:
        yield from _used_columns(
            ("TIME (UTC)", "EVENT", "KEY", "TOKEN", "HOLDER", "HELD", "DETAILS"),
            [
                (
                    _utc(event.time_ms),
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
        yield Note("older events may exist; raise --limit, or choose a KEY, --kind or --ago")
    elif not recorded.events:
        since = _utc(recorded.since_ms or 0)
        yield Note(f"no events found; recording began at {since} UTC, and busy keys lose old releases first")


def _utc(wall_ms: float) -> str:
    return time.strftime("%Y-%m-%d %H:%M:%S", time.gmtime(wall_ms / 1000))


def _more_permits(detail: LockDetail) -> bool:
    return detail.lock is not None and (detail.lock.in_use or 0) > len(detail.permits)


def _show_detail(found: dict[str, Any], *, lists_waiters: bool) -> Lines:
    detail, key = parse(LockDetail, found), display_key(found["key"])
    lock = detail.lock
    if lock is None:
        # A scoped token does not learn the name of a blocking key outside its scope.
        request = (
            f"a request that is blocked by {display_key(detail.blocked_by)}"
            if detail.blocked_by
            else "a waiting request"
        )
        yield (f"{key} is free" + (f", but reserved for {request}" if detail.waiting else ""))
    elif lock.limit or lock.shared:
        semaphore = f"a semaphore with {lock.in_use} of {lock.limit} permits in use"
        readers = f"shared by {lock.in_use} {'reader' if lock.in_use == 1 else 'readers'}"
        yield (f"{key} is {readers if lock.shared else semaphore}")
        yield from _permit_table(detail.permits)
        if _more_permits(detail):
            yield Note(f"only the first {len(detail.permits)} holders are listed")
    else:
        yield (_describe(found["key"], lock))
        if lock.note:
            yield (f"note: {text(lock.note)}")
        if lock.remotes:
            yield (f"connected from: {', '.join(map(text, lock.remotes))}")
        if lock.renewal:
            yield (f"extensions: {lock.renewal}")
    yield (f"waiters: {detail.waiting}")
    if detail.waiters:
        yield from table(
            (
                "#",
                "CLIENT",
                "FROM",
                "WAITED",
                "TIMEOUT IN",
                "LEASE",
                "KEY SET" if any(w.keys for w in detail.waiters) else "",
                "TYPE" if any(w.shared or w.limit for w in detail.waiters) else "",
            ),
            [
                (
                    str(position),
                    with_token_name(text(waiter.name), waiter.token_name),
                    text(waiter.remote),
                    seconds(waiter.waited_ms),
                    "none" if waiter.renews else seconds(waiter.wait_left_ms),
                    cell(waiter.lease_s, "{} s"),
                    ", ".join(map(display_key, waiter.keys)),
                    "reader" if waiter.shared else f"limit {waiter.limit}" if waiter.limit else "",
                )
                for position, waiter in enumerate(detail.waiters, start=1)
            ],
        )
    if lists_waiters and detail.waiting > len(detail.waiters):
        yield Note(_TRUNCATED)


def _describe(key: str, lock: Lock) -> str:
    since = f" for {seconds(_held_ms(lock))}" if lock.granted_at_ms else ""
    subject = f"the key set {', '.join(map(display_key, lock.keys))}" if lock.keys else display_key(key)
    if lock.limit:
        subject = f"slot {lock.slot} of {subject}"
    elif lock.shared:
        subject = f"a shared lock on {subject}"
    holder = with_token_name(text(lock.name or "an unnamed client"), lock.token_name)
    return (
        f"{subject} is held by {holder} (token {text(lock.token)}){since},"
        f" {seconds(lock.lease_left_ms)} of its lease left"
    )
