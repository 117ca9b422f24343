"""Find the line numbers of TOML keys, which tomllib does not report."""

import re

_LINE_CHARS_MAX = 1000
"""Bounds the backtracking of the regular expressions below."""
_HEADER = re.compile(r"^\s*(\[\[?)([^\[\]#]+)\]\]?\s*(?:#.*)?$")
_KEY = re.compile(
    r"""^\s*((?:[A-Za-z0-9_-]+|"[^"]*"|'[^']*')(?:\s*\.\s*(?:[A-Za-z0-9_-]+|"[^"]*"|'[^']*'))*)\s*=(.*)$"""
)


def find_lines(text: str) -> dict[str, int]:
    """Map every table and key, spelled as in `Problem.key`, to its 1-based line number.

    This assumes one key per line. A misreading affects only the line number in a message.
    """
    lines: dict[str, int] = {}
    counts: dict[str, int] = {}
    prefix = ""
    closing = ""
    for number, line in enumerate(text.split("\n"), start=1):
        line = line[:_LINE_CHARS_MAX]
        if closing:
            if closing in line:
                closing = ""
            continue
        if header := _HEADER.match(line):
            name = _plain(header[2])
            if header[1] == "[[":
                counts[name] = counts.get(name, 0) + 1
            prefix = _numbered(name, counts)
            lines.setdefault(prefix, number)
        elif key := _KEY.match(line):
            path = _plain(key[1])
            lines.setdefault(f"{prefix}.{path}" if prefix else path, number)
            closing = _left_open(key[2])
    return lines


def line_of(lines: dict[str, int], key: str) -> int:
    """Return the line of `key` or of the nearest enclosing table or list, or 0."""
    while key:
        if key in lines:
            return lines[key]
        key = key[: max(key.rfind("."), key.rfind("["), 0)]
    return 0


def _plain(path: str) -> str:
    return ".".join(part.strip().strip("\"'") for part in path.split("."))


def _numbered(name: str, counts: dict[str, int]) -> str:
    """`cluster.nodes` -> `cluster.nodes[2]` for every part of the path that is a list of tables."""
    parts = name.split(".")
    path, numbered = "", ""
    for part in parts:
        path = f"{path}.{part}" if path else part
        numbered = f"{numbered}.{part}" if numbered else part
        if path in counts:
            numbered += f"[{counts[path]}]"
    return numbered


def _left_open(value: str) -> str:
    """Return the closing delimiter of a value that continues on the next line, or an empty string."""
    for quotes in ('"""', "'''"):
        if value.count(quotes) % 2:
            return quotes
    bare = re.sub(r'"(?:\\.|[^"\\])*"|\'[^\']*\'', "", value).split("#")[0]
    return "]" if bare.count("[") > bare.count("]") else ""
