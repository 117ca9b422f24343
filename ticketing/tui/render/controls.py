"""Render the pools and the pauses."""

from collections.abc import Sequence

from ticketing.common.advice import cmd
from ticketing.operate.console.controls import describe_disabled, describe_pause, pauses_of
from ticketing.operate.console.numbers import count, duration
from ticketing.operate.console.text import Cell, Glyphs, Line, Tone, wrap
from ticketing.operate.console.words import counted
from ticketing.protocol.reports.controls import PoolInfo
from ticketing.protocol.reports.models import PauseInfo
from ticketing.protocol.reports.slots import ranges_of
from ticketing.tui.model import PAUSED_MARK
from ticketing.tui.render.columns import Column, header_line, marked_name, row_line, spaced
from ticketing.tui.state import DashboardState

SLOTS_SHOWN = 2
SLOT_LINES = 2
"""A key's page shows this many disabled slots, with this many lines each. It needs the rest for its tables."""

POOL_COLUMNS = spaced(
    Column("POOL", 14, grow=1, max_width=60, cut_middle=True),
    Column("IN USE", 7, right=True),
    Column("LIMIT", 6, right=True),
    Column("WAITERS", 8, right=True),
    Column("DISABLED SLOTS", 14, rank=1, grow=2),
)
PAUSE_COLUMNS = spaced(
    Column("PAUSED", 17, grow=2, max_width=60, cut_middle=True),
    Column("SINCE", 6, right=True),
    Column("ENDS IN", 7, rank=1, right=True),
    Column("BY", 12, rank=2, grow=1, max_width=50),
    Column("REASON", 12, grow=4),
)


def controls_title(state: DashboardState, noun: str, rows: int, how_to_change: str) -> str:
    """Return a table's size, the key that changes a row, and why the rows may be old."""
    parts = (
        counted(rows, noun),
        how_to_change * (state.admin and not state.read_only_token),
        state.controls.error,
    )
    return state.glyphs.safe(", ".join(filter(None, parts)))


def pool_row(glyphs: Glyphs, pauses: Sequence[PauseInfo], pool: PoolInfo, width: int) -> Line:
    """Return a pool's use and queue, and its disabled slots with their reasons."""
    mark = PAUSED_MARK * any(pause.overlaps(pool.name) for pause in pauses)
    slots = ranges_of(sum(1 << each.slot for each in pool.disabled))
    reasons = "; ".join(dict.fromkeys(each.reason for each in pool.disabled))
    cells = [
        marked_name(POOL_COLUMNS, glyphs.safe_key(pool.name), mark, width, glyphs),
        Cell(count(pool.in_use)),
        Cell(count(pool.limit)),
        Cell(count(pool.waiting), Tone.NAME if pool.waiting else Tone.DIM),
        Cell(f"{slots}: {glyphs.safe(reasons)}", Tone.WARN) if slots else Cell("-", Tone.DIM),
    ]
    return row_line(POOL_COLUMNS, cells, width, glyphs)


def pause_row(glyphs: Glyphs, wall_ms: float, pause: PauseInfo, width: int) -> Line:
    """Return what is paused, for how long, by whom and why."""
    cells = [
        marked_name(PAUSE_COLUMNS, glyphs.safe_key(pause.key), " prefix" * pause.prefix, width, glyphs),
        Cell(duration(max(0, wall_ms - pause.since_ms))),
        Cell(duration(max(0, pause.until_ms - wall_ms))) if pause.until_ms else Cell("never", Tone.DIM),
        Cell(glyphs.safe(pause.who), Tone.DIM),
        Cell(glyphs.safe(pause.reason)),
    ]
    return row_line(PAUSE_COLUMNS, cells, width, glyphs)


def control_tables(state: DashboardState, wall_ms: float, width: int) -> list[Line]:
    """Return the tables of `top --once` that have rows, each with a blank line after it."""
    glyphs, pauses, pools = state.glyphs, state.controls.found.pauses, state.controls.pools(state.query)
    lines: list[Line] = []
    for noun, columns, total, rows in (
        (
            "pause",
            PAUSE_COLUMNS,
            len(pauses),
            [pause_row(glyphs, wall_ms, each, width) for each in pauses[: state.query.limit]],
        ),
        (
            "pool",
            POOL_COLUMNS,
            len(pools),
            [pool_row(glyphs, pauses, each, width) for each in pools[: state.query.limit]],
        ),
    ):
        if rows:
            title = controls_title(state, noun, total, "") + f", {len(rows)} shown" * (len(rows) < total)
            lines += [[Cell(title)], header_line(columns, width, glyphs), *rows, []]
    return lines


def key_control_lines(state: DashboardState, key: str, width: int) -> list[Line]:
    """Return a key's pause with its whole reason, and its pool's slots in service and the first disabled ones."""

    def wrapped(label: str, words: str, tone: Tone) -> list[Line]:
        return wrap(Cell(state.glyphs.drawable(words), tone), width, Cell(label.ljust(8), Tone.DIM))

    lines: list[Line] = []
    if pauses := pauses_of(key, state.controls.found.pauses):
        others = f" (and {counted(len(pauses) - 1, 'wider pause')})" * (len(pauses) > 1)
        lines += wrapped(
            "pause", describe_pause(pauses[0], "" if pauses[0].prefix else "this key") + others, Tone.WARN
        )
    if pool := state.controls.pool(key):
        lines += wrapped(
            "pool", f"{pool.in_service:,} of {counted(pool.limit, 'permit')} in service", Tone.PLAIN
        )
        slots = [wrapped("", describe_disabled(each), Tone.WARN) for each in pool.disabled[:SLOTS_SHOWN]]
        lines += [line for slot in slots for line in slot[:SLOT_LINES]]
        if len(pool.disabled) > SLOTS_SHOWN or any(len(slot) > SLOT_LINES for slot in slots):
            lines += wrapped("", f"see the rest with `{cmd.POOL_LIST.line(state.selection)}`", Tone.DIM)
    return lines
