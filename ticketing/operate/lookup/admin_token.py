"""Read the admin token again, for a command that outlives a rotation."""

from __future__ import annotations

import contextlib
import tomllib

from ticketing.inputs.client_file import AdminSettings, read_admin_file
from ticketing.inputs.problems import ConfigError
from ticketing.paths import is_file


def current_token(first: AdminSettings) -> str:
    """Return the token that the file has now, or "" if the file is unusable or describes another cluster."""
    with contextlib.suppress(ConfigError, OSError, ValueError):
        now = _read_again(first)
        if now is not None and not set(now.nodes).isdisjoint(first.nodes):
            return now.token
    return ""


def _read_again(first: AdminSettings) -> AdminSettings | None:
    """Return None for a pipe, which can be read only once and would block."""
    if not is_file(first.file):
        return None
    if not first.entries:  # Only an admin.toml has them.
        from ticketing.config.load import load_node
        from ticketing.config.node_access import access_from_node

        return access_from_node(load_node(first.file))[1]
    token_file = tomllib.loads(first.file.read_text("utf-8-sig")).get("token_file")
    path = first.file.parent / str(token_file)
    return None if token_file and (path.is_fifo() or path.is_char_device()) else read_admin_file(first.file)
