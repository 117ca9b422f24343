"""Parsers for durations, client and admin tokens, and node names."""

import math
import re

_INVISIBLE = "\ufeff\u200b\u200e\u200f\u2060"
"""The byte order mark and the zero-width characters that editors and web pages add to copied text."""

_UNIT_MS = {
    **dict.fromkeys(("ms", "msec", "millisecond", "milliseconds"), 1),
    **dict.fromkeys(("s", "sec", "secs", "second", "seconds"), 1000),
    **dict.fromkeys(("m", "min", "mins", "minute", "minutes"), 60_000),
    **dict.fromkeys(("h", "hr", "hrs", "hour", "hours"), 3_600_000),
    **dict.fromkeys(("d", "day", "days"), 86_400_000),
}
_DURATION_PART = r"([0-9]{1,15}(?:\.[0-9]+)?|\.[0-9]+)\s*([a-z]+)\s*"
CLUSTER_ID_DIGITS = 12


def trim(text: str) -> str:
    """Remove whitespace, byte order marks and zero-width characters from both ends of `text`."""
    return text.strip(_INVISIBLE + "".join(filter(str.isspace, set(text))))


def parse_duration(text: str) -> float:
    """Return the seconds in `30`, `0.5`, `500ms`, `30s`, `2m`, `1h`, `1d` or `1m30s`.

    Raises:
        ValueError: The text is not a finite, non-negative duration.

    """
    cleaned = trim(text).lower()
    try:
        seconds = float(cleaned)
    except ValueError:
        seconds = math.nan
        if re.fullmatch(f"(?:{_DURATION_PART})+", cleaned):
            parts = re.findall(_DURATION_PART, cleaned)
            total_ms = sum(float(number) * _UNIT_MS.get(unit, math.nan) for number, unit in parts)
            # Callers round up to whole seconds, so 1.1h must not become 3960.0000000000005.
            seconds = round(total_ms / 1000, 9)
    if not 0 <= seconds < math.inf:
        raise ValueError(f"{text!r} is not a duration; use seconds or a unit, for example 30, 30s, 2m or 1h")
    return seconds


def parse_token(text: str) -> str:
    """Return a client or admin token without the padding that editors and shells add.

    A token that consists only of padding is returned unchanged, because the empty token means
    "no authentication".
    """
    return trim(text) or text


def token_spellings(text: str) -> tuple[str, ...]:
    """Return the trimmed token, followed by the exact one if it differs.

    A deployed token may really end in a space, and the published client sends it as it is. Nodes therefore accept
    both spellings of a configured token.
    """
    return tuple(dict.fromkeys((parse_token(text), text)))


def parse_node_name(text: str) -> str:
    """Return the node name that `text` refers to: `2`, `Node-2` and `node-2/` all mean `node-2`."""
    name = trim(text).lower().removesuffix("/")
    return f"node-{int(name)}" if re.fullmatch(r"[0-9]{1,9}", name) else name


def parse_cluster_name(text: str) -> str:
    """Return a cluster's name, which may be empty, or raise `ValueError`."""
    if not re.fullmatch(r"[\w.-]{0,32}", text):
        raise ValueError("must be at most 32 letters, digits, dots, hyphens or underscores, such as prod-eu")
    return text


def cluster_id_problem(text: str) -> str | None:
    """Return a message that says why `text` is not a cluster ID, or None if it is one."""
    if len(text) != CLUSTER_ID_DIGITS or text.strip("0123456789abcdef"):
        return f"a cluster ID must have {CLUSTER_ID_DIGITS} lower-case hexadecimal digits"
    return None
