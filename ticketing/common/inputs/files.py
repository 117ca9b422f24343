"""Read configuration and token files within a fixed size limit."""

import re
import tomllib
from pathlib import Path
from typing import Any

from ticketing.common.inputs.problems import ConfigError, Problem, config_error

FILE_BYTES_MAX = 1 << 20
"""Size limit of a configuration, token, certificate or key file."""
_LONG_DOTTED_KEY = r"""(?m)(?:^|[{,])[ \t\[]*+(?:(?:[\w-]++|"[^"\n]*+"|'[^'\n]*+')[ \t]*+\.[ \t]*+){100}"""
"""tomllib needs quadratic memory for one of these."""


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
    return re.sub(r"\r\n?", "\n", text)


def read_secret_file(path: Path) -> tuple[str, str]:
    """Return the file's text without trailing newlines, and an error message that is empty on success."""
    try:
        return read_text(path).rstrip("\n"), ""
    except ConfigError as error:
        return "", error.problems[0].message


def parse_toml(path: Path, text: str) -> dict[str, Any]:
    """Parse the text of `path`. Raise `ConfigError`, with the line number, if it is not valid TOML."""
    too_deep = config_error("is nested too deeply; check that this is the right file", file=path)
    if re.search(_LONG_DOTTED_KEY, text):
        raise too_deep
    try:
        return tomllib.loads(text)
    except RecursionError:
        raise too_deep from None
    except ValueError as error:  # Includes integers with too many digits.
        line = re.search(r"at line (\d+)", str(error))
        problem = Problem(path, "", f"is not valid TOML: {error}", int(line[1]) if line else 0)
        raise ConfigError([problem]) from None
