"""Ask the admin API why a lock request failed. This is optional: it needs `admin.toml` and a full install."""

from __future__ import annotations

import contextlib
from typing import TYPE_CHECKING

from ticketing.admin.errors import AdminError
from ticketing.cli.cells import seconds
from ticketing.cli.errors import CommandFailed
from ticketing.cli.output import printable
from ticketing.inputs.client_file import Access, read_admin_file
from ticketing.inputs.layout import ADMIN_FILE
from ticketing.inputs.problems import ConfigError

if TYPE_CHECKING:
    from ticketing.admin.client import AdminAccess

TIMEOUT_S = 1.0
_UNAVAILABLE = (ImportError, ConfigError, AdminError, OSError)


def describe_holder(access: Access, key: str) -> str:
    """Describe the key's holder, or return an empty string if it is unknown."""
    with contextlib.suppress(*_UNAVAILABLE):
        admin = _admin_access(access)
        from ticketing.admin.leader import LeaderClient, key_path
        from ticketing.admin.models import LockDetail, parse

        found = parse(LockDetail, LeaderClient(admin).get(key_path(key), {"limit": 1}, within_s=TIMEOUT_S))
        if (lock := found.lock) is not None:
            queue = f", {found.waiting} waiting" if found.waiting else ""
            name = printable(lock.name or "an unnamed client")
            return (
                f"{name} (fencing token {lock.token}, lease expires in {seconds(lock.lease_left_ms)}{queue})"
            )
    return ""


def with_diagnosis(failure: CommandFailed, access: Access) -> CommandFailed:
    """Add the cluster's state and the next step to a failure, unless the cluster is serving."""
    with contextlib.suppress(*_UNAVAILABLE):
        admin = _admin_access(access)
        from ticketing.admin.client import diagnose_replies, fetch_statuses

        replies = fetch_statuses(admin, timeout_s=TIMEOUT_S)
        diagnosis = diagnose_replies(replies)
        if diagnosis.advice and not any(reply.error and reply.error.refused for reply in replies):
            return CommandFailed(
                f"{failure}\ncluster state: {diagnosis.summary}", failure.code, hint=diagnosis.advice
            )
    return failure


def _admin_access(access: Access) -> AdminAccess:
    # Addresses from a flag or a variable may belong to another cluster than the file.
    if access.file is None or dict(access.sources).get("addrs") != str(access.file):
        raise FileNotFoundError(ADMIN_FILE)
    found = read_admin_file(access.file.parent / ADMIN_FILE)
    from ticketing.admin.client import AdminAccess

    return AdminAccess(found.nodes, found.token, found.tls)
