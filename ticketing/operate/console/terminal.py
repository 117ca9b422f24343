"""Detect what the terminal can display."""

import os
from collections.abc import Iterable, Mapping
from typing import TextIO

from ticketing.operate.console.text import ASCII, UNICODE, Glyphs


def glyphs_for(encoding: str | None, environment: Mapping[str, str], *, ascii_only: bool) -> Glyphs:
    """Return the Unicode glyphs, unless ASCII was requested or the terminal supports nothing more."""
    if ascii_only or environment.get("TERM") in ("dumb", "linux", "vt100", "vt220"):
        return ASCII
    name = (encoding or "").lower().replace("-", "").replace("_", "")
    return UNICODE if name in ("utf8", "cp65001") else ASCII


def has_ascii_locale(environment: Mapping[str, str]) -> bool:
    """Whether the user chose the C locale. Python writes UTF-8 there anyway, and sets `LC_CTYPE` to C.UTF-8."""
    own_type = environment.get("LC_CTYPE", "").removeprefix("C.UTF-8")
    return (environment.get("LC_ALL") or own_type or environment.get("LANG")) in ("C", "POSIX")


def width_of_terminal(stream: TextIO, environment: Mapping[str, str]) -> int:
    """Return the width in cells: `COLUMNS`, or the terminal's own, or 80 if it reports none."""
    if (columns := environment.get("COLUMNS", "")).isdecimal() and int(columns):
        return int(columns)
    return terminal_size(stream).columns or 80


def terminal_size(stream: TextIO) -> os.terminal_size:
    """Return the size that the terminal itself reports, with 0 for what is unknown."""
    try:
        return os.get_terminal_size(stream.fileno())
    except OSError, ValueError:
        return os.terminal_size((0, 0))


def can_draw(streams: Iterable[TextIO | None], environment: Mapping[str, str]) -> bool:
    """Whether every stream is a terminal, and the terminal has cursor control."""
    if environment.get("TERM", "dumb") in ("dumb", ""):
        return False
    return all(stream is not None and not stream.closed and stream.isatty() for stream in streams)
