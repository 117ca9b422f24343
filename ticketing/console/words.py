"""Put counts, lists and durations into sentences."""

from __future__ import annotations

from collections.abc import Iterable
from typing import overload

from ticketing.advice import Phrase, Prose, capitalized
from ticketing.console.numbers import duration
from ticketing.console.output import is_terminal


@overload
def sentence(text: str) -> str: ...
@overload
def sentence(text: Phrase) -> Phrase: ...
def sentence(text: Prose) -> Prose:
    """Give a message a capital and a full stop, except where that would change a name, such as node-1, or a path."""
    plain = str(text)
    ends_in_path = "/" in plain.rpartition(" ")[2].strip("`)") and plain[-1] not in "`)"
    if plain.partition(" ")[0].rstrip(":,").isalpha():
        text = capitalized(text)
    return text if ends_in_path or plain.endswith((".", ":", "?")) else text + "."


def counted(number: int, noun: str) -> str:
    """Return `1 lock` or `1,204 locks`."""
    return f"{number:,} {noun}{'s' * (number != 1)}"


def listed(names: Iterable[str]) -> str:
    """Return `a`, `a and b` or `a, b and c`."""
    *others, last = list(names) or [""]
    return f"{', '.join(others)} and {last}" if others else last


def length_of_time(ms: float) -> str:
    """Return a duration for standard output. A pipe gets `412 ms`, `65 s`, `4 min` or `3 h`."""
    if is_terminal():
        return duration(ms)
    for unit, size_ms, below in (("ms", 1, 1_000), ("s", 1_000, 120), ("min", 60_000, 120)):
        if round(ms / size_ms) < below:
            return f"{ms / size_ms:.0f} {unit}"
    return f"{ms / 3_600_000:,.0f} h"
