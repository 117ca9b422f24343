"""Detect what the terminal can display."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import TextIO

from ticketing.tui.text import ASCII, UNICODE, Glyphs


def glyphs_for(encoding: str | None, environment: Mapping[str, str], *, ascii_only: bool) -> Glyphs:
    """Return the Unicode glyphs, unless ASCII was requested or the terminal supports nothing more."""
    if ascii_only or environment.get("TERM") in ("dumb", "linux", "vt100", "vt220"):
        return ASCII
    name = (encoding or "").lower().replace("-", "").replace("_", "")
    return UNICODE if name in ("utf8", "cp65001") else ASCII


def can_draw(streams: Iterable[TextIO | None], environment: Mapping[str, str]) -> bool:
    """Whether every stream is a terminal, and the terminal has cursor control."""
    if environment.get("TERM", "dumb") in ("dumb", ""):
        return False
    return all(stream is not None and not stream.closed and stream.isatty() for stream in streams)
