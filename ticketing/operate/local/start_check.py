"""Check whether a node could start from its files and this installation, without disturbing its running process.

A running node runs this module in a new process, because its own code may be older than the installed one. The output
is a `StartCheck` as JSON, which other versions read. The imports are part of the check, so they are not at the top.
"""

from __future__ import annotations

import gc
import importlib
import json
import os
import sys
from pathlib import Path

from ticketing import __version__

_NEEDED_MODULES = ("ticketing.cli.quick", "ticketing.operate.local.in_process", "ticketing.server.admin")


def check_start(file: Path) -> dict[str, object]:
    """Return the fields of a `StartCheck`."""
    try:
        for module in _NEEDED_MODULES:
            importlib.import_module(module)
    except (ImportError, SyntaxError) as error:
        problem = f"the installation in {sys.prefix} is broken ({error}); install ticketing again"
        return {"version": __version__, "problem": problem}
    return {"version": __version__} | _check_files(file)


def _check_files(file: Path) -> dict[str, object]:
    from ticketing.config.check import check_certificate
    from ticketing.config.load import load_node
    from ticketing.inputs.problems import ConfigError
    from ticketing.server.fingerprints import loaded_secrets
    from ticketing.server.run import start_problem

    try:
        if _may_get_other_files(file):
            return {}
        node = load_node(file)
    except ConfigError as error:
        return {"problem": str(error)}
    problem = start_problem(node.settings) or (check_certificate(node).error if node.settings.tls else "")
    return {"problem": problem, "peer_secrets": loaded_secrets(node.settings)["peer_secrets"]}


def _may_get_other_files(file: Path) -> bool:
    """A supervisor can give the next process another `file`, or mount a missing one outside the node's directory."""
    from ticketing.config.load import referenced_files
    from ticketing.config.models import NodeFile
    from ticketing.inputs.reader import read_toml
    from ticketing.paths import exists

    try:
        if not exists(file):
            return True
        model = read_toml(file).read(NodeFile)
        paths = [file.parent / name for name in referenced_files(model)] if model is not None else []
        return any(not path.is_relative_to(file.parent) and not exists(path) for path in paths)
    except OSError:
        return False  # Loading the file reports this.


if __name__ == "__main__":
    # A restart waits for this process, and collections during the imports and at the exit would take a fifth of it.
    gc.disable()
    os.environ["SSL_CERT_FILE"] = os.devnull  # aiohttp would parse the system's CAs, which no node trusts.
    json.dump(check_start(Path(sys.argv[1])), sys.stdout)
    gc.freeze()
