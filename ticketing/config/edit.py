"""Edit configuration files while preserving comments, layout and ownership."""

from __future__ import annotations

import contextlib
import re
import tomllib
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from ticketing.config.ownership import permissions_for
from ticketing.inputs.files import read_bytes, reason
from ticketing.inputs.problems import config_error
from ticketing.inputs.reader import read_toml
from ticketing.server.state_dir import write_atomically


def edited(path: Path, values: Mapping[str, object]) -> bytes:
    """Return the content of a TOML file with `values` set, without writing it.

    Keys are spelled as in `Problem.key`, for example `cluster.nodes[2].peer`. Missing tables are created.

    Raises:
        ConfigError: The file is invalid, or the result would differ in more than these values.

    """
    import tomlkit  # Slow to import, and starting a node does not need it.

    expected = read_toml(path).data
    with contextlib.suppress(
        ValueError, TypeError, AttributeError, LookupError, tomlkit.exceptions.TOMLKitError
    ):
        document = tomlkit.parse(read_bytes(path).decode("utf-8-sig"))
        for key, value in values.items():
            _assign(expected, key, value)
            _assign(document, key, value)
        if tomllib.loads(text := tomlkit.dumps(document)) == expected:
            return text.encode()
    raise config_error(f"cannot be edited automatically; set {', '.join(values)} by hand", file=path)


def _assign(table: Any, key: str, value: object) -> None:
    *parents, name = re.findall(r"\w+", key)
    for part in parents:
        table = table[int(part) - 1] if part.isdigit() else table.setdefault(part, {})
    table[name] = value


def replace_file(path: Path, content: bytes) -> None:
    """Replace a file atomically, following symbolic links and keeping its owner, or raise `ConfigError`."""
    path = path.resolve()
    try:
        mode, owner = permissions_for(path)
        write_atomically(path, content, mode=mode, owner=owner)
    except OSError as error:
        raise config_error(f"cannot write: {reason(error)}", file=path) from None


def set_values(path: Path, values: Mapping[str, object]) -> None:
    """Set values in a TOML file. On `ConfigError` the file is unchanged."""
    replace_file(path, edited(path, values))
