"""The two forms in which `node.toml` stores the token revision and the use of external certificates.

A node of 2.0 rejects unknown keys, so a file that may still roll back has these facts in comments. From cluster version
3 on, they are ordinary keys. Readers accept both forms in any file.
"""

import re
from pathlib import Path
from typing import Any

from ticketing.common.inputs.files import parse_toml, with_plain_newlines
from ticketing.common.inputs.layout import NODE_FILE
from ticketing.common.inputs.problems import ConfigError
from ticketing.protocol.releases import FINISHED


def comment_line(beginning: str) -> re.Pattern[str]:
    """Return a pattern for a whole line with its end. The line follows any kind of line end, or a byte order mark."""
    return re.compile(rf"(?<![^\r\n\ufeff]){beginning}[^\r\n]*(?:\r\n?|\n)?")


def table_in(text: str, name: str) -> dict[str, Any]:
    """Return one table of a `node.toml`, unchecked. It is empty if the text is damaged, which `load_node` reports."""
    try:
        table = parse_toml(Path(NODE_FILE), with_plain_newlines(text.removeprefix("\ufeff"))).get(name)
    except ConfigError:
        return {}
    return table if isinstance(table, dict) else {}


def takes_keys(text: str) -> bool:
    """Return whether the cluster version of a `node.toml` allows the keys."""
    version = table_in(text, "cluster").get("cluster_version")
    return isinstance(version, int) and version >= FINISHED
