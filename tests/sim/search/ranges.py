"""The seeds that searches have tried, and their file: `{"FAMILY": [[FIRST, LAST], ...]}`, with both ends included."""

import json
from collections.abc import Iterable
from pathlib import Path

import msgspec

Span = tuple[int, int]
Ranges = dict[str, list[Span]]


def merged(spans: Iterable[Span]) -> list[Span]:
    """Return the same seeds in order, in as few spans as possible."""
    result: list[Span] = []
    for first, last in sorted(spans):
        if result and first <= result[-1][1] + 1:
            result[-1] = (result[-1][0], max(result[-1][1], last))
        else:
            result.append((first, last))
    return result


def union(one: Ranges, other: Ranges) -> Ranges:
    return {name: merged([*one.get(name, ()), *other.get(name, ())]) for name in one | other}


def load(file: Path) -> Ranges:
    """A file that does not exist has no ranges. Raise `ValueError` if it has other content."""
    try:
        return msgspec.json.decode(file.read_bytes(), type=Ranges)
    except FileNotFoundError:
        return {}
    except msgspec.DecodeError as error:
        raise ValueError(f"{file} is not a file of ranges ({error})") from error


def save(file: Path, ranges: Ranges) -> None:
    """Replace the file in one step, so that an interruption leaves the old one."""
    lines = [f"\n {json.dumps(name)}: {json.dumps(spans)}" for name, spans in sorted(ranges.items()) if spans]
    file.parent.mkdir(parents=True, exist_ok=True)
    written = file.with_name(f"{file.name}.new")
    written.write_text("{" + ",".join(lines) + "\n}\n")
    written.replace(file)
