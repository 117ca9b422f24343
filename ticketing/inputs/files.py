"""Read configuration and token files within fixed size and nesting limits."""

from __future__ import annotations

import codecs
import re
import tomllib
import unicodedata
from pathlib import Path
from typing import Any

from ticketing.inputs.problems import ConfigError, Problem, config_error

FILE_BYTES_MAX = 1 << 20
"""Size limit of a configuration, token, certificate or key file."""
NESTING_MAX = 16
"""Limit on nested brackets, and on the parts of a dotted key."""

_STRING_OR_COMMENT = (
    r'(?s)"""(?:\\.|[^"\\]|"(?!""))*+"{0,5}'
    r"|'''(?:[^']|'(?!''))*+'{0,5}"
    r'|"(?:\\.|[^"\\\n])*+"?'
    r"|'[^'\n]*'?"
    r"|#[^\n]*"
)


def reason(error: OSError) -> str:
    """Describe an operating system error without its number."""
    return (error.strerror or str(error)).lower()


def read_bytes(path: Path) -> bytes:
    """Read a file or pipe. Raise `ConfigError` if it is unreadable or too large."""
    try:
        with path.open("rb") as file:
            content = file.read(FILE_BYTES_MAX + 1)
    except OSError as error:
        raise config_error(reason(error), file=path) from None
    if len(content) > FILE_BYTES_MAX:
        raise config_error("is larger than the limit of 1 MiB; check that this is the right file", file=path)
    return content


def read_text(path: Path) -> str:
    """Read a UTF-8 file and normalize its line endings. A byte order mark is kept."""
    content = read_bytes(path)
    if content.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)):
        raise config_error("is not UTF-8 but UTF-16; save it as UTF-8", file=path)
    try:
        return with_plain_newlines(content.decode())
    except UnicodeDecodeError as error:
        message = f"is not UTF-8 (byte 0x{content[error.start]:02x}); save it as UTF-8"
        raise ConfigError([Problem(path, "", message, content.count(b"\n", 0, error.start) + 1)]) from None


def with_plain_newlines(text: str) -> str:
    """Turn each CRLF and CR into LF."""
    return re.sub(r"\r\n?", "\n", text)


def read_secret_file(path: Path) -> tuple[str, str]:
    """Return the file's text without trailing newlines, and an error message that is empty on success."""
    try:
        return read_text(path).rstrip("\n"), ""
    except ConfigError as error:
        return "", error.problems[0].message


def parse_toml(path: Path, text: str) -> dict[str, Any]:
    """Parse the text of `path`. Raise `ConfigError`, with the line number, if it is not valid TOML."""
    _check_syntax(path, text)
    try:
        return tomllib.loads(text)
    except ValueError as error:  # Includes integers with too many digits.
        line = re.search(r"at line (\d+)", str(error))
        problem = Problem(path, "", f"is not valid TOML: {error}", int(line[1]) if line else 0)
        raise ConfigError([problem]) from None


def _check_syntax(path: Path, text: str) -> None:
    """Reject input that tomllib handles badly.

    It recurses once per bracket, needs quadratic memory for a dotted key, and does not name stray characters.
    """
    depth = dots = 0
    for match in re.finditer(_STRING_OR_COMMENT + r"|[][{}.,=`\n]|[^\t -~]", text):
        symbol = match[0][0]
        depth += (symbol in "[{") - (symbol in "]}")
        dots = 0 if symbol in ",=\n" else dots + (symbol == ".")
        if depth > NESTING_MAX or dots >= NESTING_MAX:
            message = f"is nested deeper than the limit of {NESTING_MAX} levels"
        elif symbol == "`":
            message = "is not valid TOML: remove the Markdown backticks"
        elif symbol != "\n" and not " " <= symbol <= "~":
            column = match.start() - text.rfind("\n", 0, match.start())
            name = unicodedata.name(symbol, "control character").lower()
            message = (
                f"is not valid TOML: column {column} has U+{ord(symbol):04X} ({name}) outside a string;"
                " retype the line with plain spaces and quotes"
            )
        else:
            continue
        raise ConfigError([Problem(path, "", message, text.count("\n", 0, match.start()) + 1)])
