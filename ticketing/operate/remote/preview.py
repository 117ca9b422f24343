"""Say which values a push would change on a host, without showing a secret."""

import tomllib
from collections.abc import Iterator, Mapping
from typing import NamedTuple

from ticketing.common.inputs.layout import NODE_FILE, TOKENS_FILE
from ticketing.common.inputs.problems import without_secrets
from ticketing.common.inputs.reader import is_secret
from ticketing.operate.config.check import display_value
from ticketing.operate.config.directory.journal import digest
from ticketing.operate.console.output import printable
from ticketing.operate.remote import ssh
from ticketing.operate.remote.push import HostPlan

_NOT_SET = "(not set)"
_REVISION_KEYS = ("secrets.revision", "secrets.revision_digest")
"""The push itself chooses their values."""


class Difference(NamedTuple):
    """One change on a host. The fields are JSON keys."""

    file: str
    key: str
    """Empty if `change` is about the whole file."""
    change: str

    def __str__(self) -> str:
        return ": ".join(filter(None, self))


def differences(plan: HostPlan) -> Iterator[Difference]:
    """Yield at least one difference for each file that the push would send."""
    for name, new in plan.changed.items():
        on_host = plan.remote.digests.get(name, digest(None))
        if name == TOKENS_FILE and on_host != ssh.UNREADABLE:
            yield from _in_toml(name, ssh.read(plan.target, [name])[name] or b"", new)
        elif on_host == digest(None):
            yield Difference(name, "", "the host gets this file for the first time")
        elif name == NODE_FILE and on_host != ssh.UNREADABLE:
            yield from _in_toml(name, plan.remote.node_file, new)
        else:
            yield Difference(name, "", "the content is replaced")


def _in_toml(name: str, old: bytes, new: bytes) -> Iterator[Difference]:
    try:
        before, after = (dict(_values("", tomllib.loads(each.decode("utf-8-sig")))) for each in (old, new))
    except ValueError, RecursionError:
        yield Difference(name, "", "the host's file is not valid TOML, and is replaced")
        return
    keys = [key for key in after | before if before.get(key) != after.get(key) and key not in _REVISION_KEYS]
    for key in keys:
        yield Difference(name, _safe(key), _change(key, before.get(key), after.get(key)))
    if not keys:
        yield Difference(name, "", "no setting changes, only the token revision, comments or layout")


def _values(key: str, value: object) -> Iterator[tuple[str, object]]:
    """Flatten a table. A node or a token goes by its name, so that removing one does not change the others' keys."""
    if isinstance(value, Mapping):
        for name, inner in value.items():
            yield from _values(f"{key}.{name}" if key else name, inner)
    elif isinstance(value, list) and any(isinstance(item, Mapping) for item in value):
        for number, item in enumerate(value, start=1):
            yield from _values(
                f"{key}[{item.get('name', number) if isinstance(item, Mapping) else number}]", item
            )
    else:
        yield key, value


def _change(key: str, old: object, new: object) -> str:
    # A key that was mistyped on the host may hold a secret too.
    if is_secret(key) or (key.startswith("secrets.") and not key.endswith("_file")):
        had, has = _as_set(old), _as_set(new)
        if had == has:
            return "the same secrets, in another order"
        return f"{len(has - had)} added and {len(had - has)} removed (secrets are not shown)"
    return f"{_shown(old)} -> {_shown(new)}"


def _as_set(value: object) -> set[str]:
    return set(map(str, value if isinstance(value, list) else [value] if value else []))


def _shown(value: object) -> str:
    if value is None:
        return _NOT_SET
    return _safe(f"[{', '.join(map(str, value))}]" if isinstance(value, list) else display_value("", value))


def _safe(text: str) -> str:
    return printable(without_secrets(text))
