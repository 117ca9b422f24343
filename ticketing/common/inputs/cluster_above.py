"""Name a cluster directory above the working directory. Commands never select one by themselves."""

import os
import shlex
from pathlib import Path

from ticketing.common.inputs.layout import CLIENT_FILE, CLUSTER_FOLDER


def cluster_above_hint() -> str:
    """Return how to use the nearest cluster above, or "" if there is none. A second `init` would reuse its ports."""
    try:
        parents = Path.cwd().parents
    except OSError:  # The working directory was deleted.
        return ""
    for parent in parents:
        for folder in (parent, parent / CLUSTER_FOLDER):
            if os.access(folder / CLIENT_FILE, os.R_OK):
                path = shlex.quote(os.path.relpath(folder))
                return f"there is a cluster in {path}; to use it, add `--config {path}`"
    return ""
