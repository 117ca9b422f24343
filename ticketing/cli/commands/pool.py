"""`ticketing pool`: the semaphores whose limit the cluster stores."""

from collections.abc import Sequence
from typing import Annotated

import msgspec
import typer

from ticketing.cli.arguments import parse_key
from ticketing.cli.commands.controls import apply, parse_reason
from ticketing.cli.completers import complete_key
from ticketing.cli.options import AdminContext, Interval, Reason, Watch, Wide, example, new_app
from ticketing.cli.watch import interval, repeat
from ticketing.common.advice import Prose, cmd
from ticketing.operate.api_client.controls import fetch_controls
from ticketing.operate.api_client.keys import display_key
from ticketing.operate.console.cells import text
from ticketing.operate.console.controls import describe_disabled, describe_use
from ticketing.operate.console.errors import usage_error, whole_number
from ticketing.operate.console.page.blocks import Column, Page, Table, done
from ticketing.operate.console.result import Note, Result, table, warning
from ticketing.operate.console.text import Cell
from ticketing.operate.console.words import sentence
from ticketing.protocol.fields import PERMITS_MAX
from ticketing.protocol.reports.controls import Action, Change, Changed, PoolInfo

Name = Annotated[str, typer.Argument(metavar="NAME", help="The pool's name.", autocompletion=complete_key)]
Slot = Annotated[str, typer.Argument(metavar="SLOT", help="The slot's number. The first slot is 0.")]

app = new_app(no_args_is_help=True)


@app.callback(epilog=example("ticketing pool set gpu --limit 8"))
def pool() -> None:
    """Set a pool's limit, or take one of its slots out of service.

    A pool is a semaphore whose limit the cluster stores, so its callers need not state one. Each permit has a slot
    number, such as that of a GPU. A change applies to the next grant, and revokes nobody.
    """


@app.command("set", epilog=example("ticketing pool set gpu --limit 12"))
def set_limit(
    name: Name,
    limit: Annotated[
        str, typer.Option(metavar="N", help=f"Required. From 1 to {PERMITS_MAX:,} permits.")
    ] = "",
    reason: Reason = "",
    *,
    context: AdminContext,
) -> Result:
    """Create a pool, or change its limit.

    After you lower the limit, new grants wait until enough holders have finished. A caller that states a limit of its
    own gets only slots below that number, and the command names such callers.
    """
    if not limit:
        raise usage_error("--limit is missing", hint="give the number of permits, as in --limit 8")
    number = whole_number(limit, "--limit", 1, PERMITS_MAX)
    outcome, fields = apply(
        context, Change(Action.SET, parse_key(name, None), parse_reason(reason), limit=number)
    )
    notes = [
        warning(
            f"{text(caller.name or 'an unnamed client')} states the limit {caller.limit}, so it gets no higher slot;"
            " remove the limit from that program"
        )
        for caller in outcome.low_callers
    ]
    has = "now has" if outcome.changed else "already has"
    return _result(f"the pool {display_key(name)} {has} the limit {number}", outcome, fields, notes)


@app.command("list", epilog=example("ticketing pool list"))
def list_pools(
    watch: Watch = False, every: Interval = "2", wide: Wide = False, *, context: AdminContext
) -> Result:
    """List the pools with their use and their disabled slots."""
    interval_s = interval(every)

    def fetch() -> Result:
        pools = fetch_controls(context.access.current()).pools
        rows = table(*_pool_table(pools).plain()) if pools else [Note("there is no pool")]
        lines = [*rows, *map(Note, _disabled_slots(pools))]
        return Result({"pools": msgspec.to_builtins(pools)}, lines, page=_page(pools), wide=wide)

    return repeat(context, fetch, interval_s) if watch else fetch()


@app.command(epilog=example("ticketing pool disable gpu 3 --reason 'fan broken'"))
def disable(
    name: Name,
    slot: Slot,
    reason: Annotated[str, typer.Option(metavar="TEXT", help="Required. Callers can read it.")] = "",
    *,
    context: AdminContext,
) -> Result:
    """Take a slot out of service.

    A holder keeps the slot until it finishes, and nobody gets the slot afterwards. The command says whether a job
    still holds the slot. You can repeat the command until the slot is free.
    """
    number, why = _slot(slot), parse_reason(reason, required=True)
    outcome, fields = apply(context, Change(Action.DISABLE, parse_key(name, None), why, slot=number))
    notes = []
    own = [each for each in outcome.pool.disabled if each.slot == number] if outcome.pool else []
    if any(each.holder_unknown for each in own):
        unknown = f"slot {number} may still be held, because the cluster does not serve yet; see "
        notes.append(warning(unknown + cmd.STATUS))
    elif any(each.held for each in own):
        notes.append(warning(f"slot {number} is still held; see its holder with " + cmd.LOCKS_SHOW(name)))
    state = "is now" if outcome.changed else "was already"
    return _result(f"slot {number} of the pool {display_key(name)} {state} disabled", outcome, fields, notes)


@app.command(epilog=example("ticketing pool enable gpu 3"))
def enable(name: Name, slot: Slot, reason: Reason = "", *, context: AdminContext) -> Result:
    """Put a disabled slot back into service."""
    number = _slot(slot)
    outcome, fields = apply(
        context, Change(Action.ENABLE, parse_key(name, None), parse_reason(reason), slot=number)
    )
    state = "is now" if outcome.changed else "was already"
    return _result(f"slot {number} of the pool {display_key(name)} {state} enabled", outcome, fields)


@app.command(epilog=example("ticketing pool remove gpu"))
def remove(name: Name, reason: Reason = "", *, context: AdminContext) -> Result:
    """Remove a pool, and forget its disabled slots.

    Holders keep their permits. A caller without a limit then fails, and a caller that states one uses an ordinary
    semaphore, in which it can get any slot below its limit.
    """
    outcome, fields = apply(context, Change(Action.REMOVE, parse_key(name, None), parse_reason(reason)))
    shown = display_key(name)
    return _result(
        f"removed the pool {shown}" if outcome.changed else f"there is no pool {shown}", outcome, fields
    )


def _slot(given: str) -> int:
    return whole_number(given, "SLOT", 0, PERMITS_MAX - 1)


def _result(verdict: str, outcome: Changed, fields: dict[str, object], notes: Sequence[Note] = ()) -> Result:
    use: list[Prose] = [sentence(describe_use(outcome.pool))] if outcome.pool else []
    return Result(fields, verdict, notes=notes, page=done(Cell(sentence(verdict)), *use))


def _pool_table(pools: Sequence[PoolInfo]) -> Table:
    columns = (
        Column("POOL", cut_to=16),
        Column("LIMIT", right=True),
        Column("IN USE", right=True),
        Column("WAITING", right=True),
        Column("DISABLED", cut_to=12, wraps=True),
    )
    rows = [
        (
            display_key(one.name),
            str(one.limit),
            str(one.in_use),
            str(one.waiting),
            ",".join(str(each.slot) for each in one.disabled) or "-",
        )
        for one in pools
    ]
    return Table(columns, rows)


def _page(pools: Sequence[PoolInfo]) -> Page:
    if not pools:
        yield "There is no pool. To create one, run:"
        yield cmd.POOL_SET("NAME", limit="N")
        return
    yield _pool_table(pools)
    yield ""
    for line in _disabled_slots(pools):
        yield Cell(line[0].upper() + line[1:])  # It ends with the operator's reason, so it gets no full stop.


def _disabled_slots(pools: Sequence[PoolInfo]) -> list[str]:
    return [describe_disabled(each, one.name) for one in pools for each in one.disabled]
