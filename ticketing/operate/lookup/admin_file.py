"""Read `admin.toml` again, for a command that outlives a token's rotation or a node's move."""

from __future__ import annotations

import contextlib
import tomllib
from collections.abc import Iterator, Mapping
from pathlib import Path

from ticketing.inputs.client_file import AdminSettings, read_admin_file
from ticketing.inputs.problems import ConfigError
from ticketing.paths import is_file


def current_settings(last: AdminSettings) -> AdminSettings | None:
    """Return what the file says now, or None if it is unusable or describes another cluster."""
    with contextlib.suppress(ConfigError, OSError, ValueError):
        now = _read_again(last)
        if now is not None and (set(now.nodes) & set(last.nodes) or (now.token and now.token == last.token)):
            return now
    return None


def _read_again(last: AdminSettings) -> AdminSettings | None:
    """Return None for a pipe, which can be read only once and would block."""
    if not is_file(last.file):
        return None
    table = tomllib.loads(last.file.read_text("utf-8-sig"))
    if any(path.is_fifo() or path.is_char_device() for path in _secret_files(last.file.parent, table)):
        return None
    if not last.entries:  # Only an admin.toml has them.
        from ticketing.config.load import load_node
        from ticketing.config.node_access import access_from_node

        return access_from_node(load_node(last.file))[1]
    return read_admin_file(last.file)


def _secret_files(folder: Path, table: Mapping[str, object]) -> Iterator[Path]:
    """Yield the `token_file` of an admin.toml, or the files under `secrets` in a node.toml."""
    for key, value in table.items():
        if key == "secrets" and isinstance(value, dict):
            yield from _secret_files(folder, value)
        elif key.endswith("_file"):
            yield folder / str(value)
