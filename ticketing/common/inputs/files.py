"""Read configuration and token files within a fixed size limit."""

import functools
import re
import tomllib
from pathlib import Path
from typing import Any

from ticketing.common.inputs.problems import ConfigError, Problem, config_error
from ticketing.common.inputs.values import trim

FILE_BYTES_MAX = 1 << 20
"""Size limit of a configuration, token, certificate or key file."""
NO_SECRET = (
    "holds no secret, because blank lines and lines that begin with # do not count;"  # noqa: S105
    " write the secret on a line of its own, and replace a secret that begins with #"
)
_LONG_DOTTED_KEY = r"""(?m)(?:^|[{,])[ \t\[]*+(?:(?:[\w-]++|"[^"\n]*+"|'[^'\n]*+')[ \t]*+\.[ \t]*+){100}"""
"""tomllib needs quadratic memory for one of these."""
_REMEMBERED_CHARS_MAX = 1 << 15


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
    """Read a UTF-8 file and normalize its line endings. Keep a byte order mark, which may be part of a secret."""
    try:
        return with_plain_newlines(read_bytes(path).decode())
    except UnicodeDecodeError:
        raise config_error("is not UTF-8 text; save it as UTF-8, not as UTF-16 or ANSI", file=path) from None


def with_plain_newlines(text: str) -> str:
    """Turn each CRLF and CR into LF."""
    return text.replace("\r\n", "\n").replace("\r", "\n")


def read_secret_file(path: Path) -> tuple[str, str]:
    """Return the file's text without trailing newlines, and an error message that is empty on success."""
    try:
        return read_text(path).rstrip("\n"), ""
    except ConfigError as error:
        return "", error.problems[0].message


def is_comment(line: str) -> bool:
    """Return whether a line in a file of secrets is a comment. A `#` after other text is part of the secret."""
    return trim(line).startswith("#")


def is_secret_line(line: str) -> bool:
    """Return whether a line in a file of secrets is neither blank nor a comment."""
    return bool(trim(line)) and not is_comment(line)


def secret_lines(text: str) -> list[str]:
    """Return the lines of a file of secrets that count, with their padding."""
    return list(filter(is_secret_line, text.split("\n")))  # `splitlines` would end a comment at a form feed.


def only_secret(text: str) -> str:
    """Return the text of a file for one secret without its comments and blank lines. It may be empty."""
    return "\n".join(secret_lines(text))


def parse_toml(path: Path, text: str) -> dict[str, Any]:
    """Parse the text of `path`. Raise `ConfigError`, with the line number, if it is not valid TOML."""
    try:
        table: dict[str, Any] = (
            _copy(_remembered(text)) if len(text) <= _REMEMBERED_CHARS_MAX else _parse(text)
        )
    except RecursionError:
        raise config_error("is nested too deeply; check that this is the right file", file=path) from None
    except ValueError as error:  # Includes integers with too many digits.
        line = re.search(r"at line (\d+)", str(error))
        problem = Problem(path, "", f"is not valid TOML: {error}", int(line[1]) if line else 0)
        raise ConfigError([problem]) from None
    return table


def _parse(text: str) -> dict[str, Any]:
    # Counting the dots saves compiling the pattern.
    if any(line.count(".") >= 100 for line in text.split("\n")) and re.search(_LONG_DOTTED_KEY, text):
        raise RecursionError
    return tomllib.loads(text)


_remembered = functools.lru_cache(maxsize=32)(_parse)
"""A command that changes a cluster reads each file dozens of times. The key is the text, so no result is stale."""


def _copy(value: Any) -> Any:
    """Copy the tables and arrays, which a caller may change."""
    if isinstance(value, dict):
        return {key: _copy(item) for key, item in value.items()}
    return [_copy(item) for item in value] if isinstance(value, list) else value
