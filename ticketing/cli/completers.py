"""Shell completion callbacks, for `typer.Option(autocompletion=...)`. They fail silently and return quickly."""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any
from urllib.parse import quote

import typer

from ticketing.admin.client import AdminAccess, call_all
from ticketing.admin.leader import key_path
from ticketing.admin.models import LockDetail, LockPage, parse
from ticketing.inputs.client_file import ConnectionFlags, find_admin
from ticketing.inputs.problems import ConfigError

COMPLETE_VARIABLE = "_TICKETING_COMPLETE"
TIMEOUT_S = 0.6
KEYS_MAX = 100

# Other people choose the keys, and some shells insert a completion without quoting it.
_SHELL_SAFE = re.compile(r"[A-Za-z0-9_./:@%+=,][A-Za-z0-9_./:@%+=,-]*")


def choices(*values: str) -> Callable[[], list[str]]:
    """Return a callback that offers a fixed list."""
    return lambda: list(values)


def complete_node(ctx: typer.Context) -> list[str]:
    """Offer the node names in `admin.toml`."""
    return _safe(name for name, _ in _access(ctx).nodes)


def complete_key(ctx: typer.Context, incomplete: str) -> list[str]:
    """Offer held keys, unless the line already has one."""
    if _given(ctx):
        return []
    page = _get(ctx, f"/v1/locks?prefix={quote(incomplete, safe='')}&limit={KEYS_MAX}")
    return _safe(lock.key for lock in parse(LockPage, page).locks)


def complete_key_and_token(ctx: typer.Context, incomplete: str) -> list[str]:
    """Complete a `KEY TOKEN` argument list: first held keys, then the holder's fencing token."""
    given = _given(ctx)
    if not given:
        return complete_key(ctx, incomplete)
    lock = parse(LockDetail, _get(ctx, key_path(given[0]))).lock if len(given) == 1 else None
    return _safe([lock.token or ""] if lock else [])


def _given(ctx: typer.Context) -> list[str]:
    """Return the value of `--key` and the arguments that are already on the line."""
    names = [p.name or "" for p in ctx.command.params if "--key" in p.opts]
    names += [p.name or "" for p in ctx.command.params if p.param_type_name == "argument"]
    values = [ctx.params.get(name) or () for name in names]
    return [word for value in values for word in ([value] if isinstance(value, str) else value)]


def _access(ctx: typer.Context) -> AdminAccess:
    flags = ConnectionFlags(config=ctx.params.get("config"), admin_config=ctx.params.get("admin_config"))
    try:
        file = find_admin(flags, os.environ, Path.cwd())
    except ConfigError:
        return AdminAccess((), "")
    return AdminAccess(file.nodes, file.token, file.tls)


def _get(ctx: typer.Context, path: str) -> dict[str, Any]:
    return next((reply.body for reply in call_all(_access(ctx), path, timeout_s=TIMEOUT_S) if reply.body), {})


def _safe(words: Iterable[str]) -> list[str]:
    return [word for word in words if _SHELL_SAFE.fullmatch(word)]
