"""Change one setting in the `node.toml` of every node, for `config set` and `config unset`."""

import contextlib
import difflib
import re
from collections.abc import Mapping, Sequence
from pathlib import Path

from ticketing.common.advice import Prose, cmd
from ticketing.common.inputs.files import with_plain_newlines
from ticketing.common.inputs.problems import ConfigError, config_error
from ticketing.operate.config.directory.journal import Changes
from ticketing.operate.config.edit import edited
from ticketing.operate.config.load import LoadedNode, load_node, values_by_key
from ticketing.operate.config.models import ClusterTable, NodeFile, NodeTable

_BY_HAND = "edit that node's node.toml, and run " + cmd.CONFIG_PUSH
_NOT_ON_ALL = ", so it cannot be set on all nodes"
_NOT_SETTINGS: dict[tuple[str, ...], tuple[str, Prose]] = {
    ("node.place", "node.state", "listen.", "tls."): ("belongs to one node" + _NOT_ON_ALL, _BY_HAND),
    ("secrets.",): ("is a credential" + _NOT_ON_ALL, "change it with " + cmd.TOKEN_ROTATE),
    ("cluster.nodes", "cluster.generation"): (
        "is part of the node list" + _NOT_ON_ALL,
        "change it with " + cmd.RESIZE + " or " + cmd.NODE_REPLACE,
    ),
    ("cluster.cluster_version",): (
        "can only rise, and only after a check that every node supports it",
        "raise it with " + cmd.FINISH_UPGRADE,
    ),
    ("cluster.cluster_id",): (
        "never changes, because the nodes and the running programs would refuse another ID",
        "a cluster without an ID gets one from " + cmd.FINISH_UPGRADE + ", and `cluster.name` sets its label",
    ),
}
"""The beginnings of the keys that `config set` refuses, with the reason and the hint."""


def refuse_managed_key(key: str) -> None:
    """Raise `ConfigError` for a key that belongs to one node, or that another command changes."""
    for beginnings, (reason, hint) in _NOT_SETTINGS.items():
        if key.startswith(beginnings):
            raise config_error(reason, key=key, hint=hint)


def parse_setting(node: LoadedNode, key: str, text: str | None) -> object:
    """Convert a value from the command line to the key's type. None, which removes the key, stays None.

    Text that does not have the type stays text, so that the check of the file accepts a duration and names any mistake.

    Raises:
        ConfigError: `key` is not a setting that all nodes can share.

    """
    refuse_managed_key(key)
    current = settings_of(node.model)
    if key not in current:
        same_name = [each for each in current if each.partition(".")[2] == key]
        close = same_name or difflib.get_close_matches(key, current, n=1)
        hint = f"did you mean {close[0]}?" if close else "docs/reference/configuration.md lists the keys"
        raise config_error("is not a setting of node.toml", key=key[:200], hint=hint)
    if text is None or isinstance(current[key], str):
        return text
    if isinstance(current[key], bool):
        return {"true": True, "false": False}.get(text.lower(), text)
    with contextlib.suppress(ValueError):
        return int(text)
    return text


def settings_of(model: NodeFile) -> dict[str, object]:
    """Return the value of each key that `config set` can change, with defaults."""
    excluded = tuple(beginning for beginnings in _NOT_SETTINGS for beginning in beginnings)
    return {key: value for key, value in values_by_key(model).items() if not key.startswith(excluded)}


def restoring(key: str, value: object) -> Prose:
    """Return the step that gives a key of node.toml an earlier value again."""
    defaults = settings_of(NodeFile(node=NodeTable(place=""), cluster=ClusterTable(nodes=())))
    if key not in defaults:
        return f"restore {key} in node.toml"
    if value == defaults[key]:
        return "run " + cmd.CONFIG_UNSET(key)
    return "run " + cmd.CONFIG_SET(key, str(value).lower() if isinstance(value, bool) else value)


def checked_edits(files: Sequence[Path], values: Mapping[str, object]) -> Changes:
    """Return the nodes' files with `values` set, without writing them. Raise `ConfigError` if one would be invalid."""
    changes: Changes = {}
    for file in files:
        content = edited(file, values)
        for key in (key for key, value in values.items() if value is None):
            content = _without_empty_table(content, key.partition(".")[0])
        changes[file] = content
        try:
            load_node(file, text=with_plain_newlines(content.decode()))
        except ConfigError as error:
            # The lines are those of a draft that is never written.
            problems = [problem._replace(file=None, line=0) for problem in error.problems]
            raise ConfigError(problems, "no file was changed") from None
    return changes


def _without_empty_table(content: bytes, table: str) -> bytes:
    """Remove a table that has neither keys nor comments, so that unsetting a key restores the file."""
    return re.sub(rb"(?m)^(?:\r?\n)?\[%b\]\r?\n(?=\s*(?:\[|\Z))" % table.encode(), b"", content)
