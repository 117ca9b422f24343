"""The pools and pauses that `locks list` and `locks show` print beside the locks."""

from collections.abc import Collection, Iterator

from ticketing.operate.api_client.client import AdminAccess
from ticketing.operate.api_client.controls import fetch_controls
from ticketing.operate.console.controls import describe_disabled, describe_pause, pauses_of
from ticketing.operate.console.page.blocks import Page, Verdict
from ticketing.operate.console.text import Cell, Tone
from ticketing.operate.console.words import counted
from ticketing.protocol.reports.controls import ControlList

SHOWN_MAX = 10
"""Of the pauses, and of the disabled slots. The JSON has all."""


def controls_of_key(access: AdminAccess, key: str) -> ControlList:
    """Return a key's pool and the pauses that cover the key, or raise `AdminError`."""
    found = fetch_controls(access)
    return ControlList(
        tuple(pool for pool in found.pools if pool.name == key), tuple(pauses_of(key, found.pauses))
    )


def controls_of_list(access: AdminAccess, prefix: str, keys: Collection[str]) -> ControlList:
    """Return the pools among the listed `keys`, and the pauses of any keys with the prefix, or raise `AdminError`."""
    found = fetch_controls(access)
    return ControlList(
        tuple(pool for pool in found.pools if pool.name in keys),
        tuple(pause for pause in found.pauses if pause.overlaps(prefix, prefix=True)),
    )


def control_lines(controls: ControlList) -> Iterator[str]:
    """Describe the pauses and the disabled slots, each with its author and reason."""
    slots = [describe_disabled(slot, pool.name) for pool in controls.pools for slot in pool.disabled]
    for lines, noun in (
        ([*map(describe_pause, controls.pauses)], "more pause"),
        (slots, "more disabled slot"),
    ):
        yield from lines[:SHOWN_MAX]
        if len(lines) > SHOWN_MAX:
            yield f"--json lists {counted(len(lines) - SHOWN_MAX, noun)}"


def control_page(controls: ControlList) -> Page:
    """Return `control_lines` for a terminal. A reason ends as its author wrote it, so the lines get no full stop."""
    for line in control_lines(controls):
        yield Verdict(Tone.DIM, Cell(line[0].upper() + line[1:]))
