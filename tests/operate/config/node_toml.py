"""A minimal valid `node.toml`, and helpers that load variants of it."""

from pathlib import Path

import pytest

from ticketing.common.inputs.problems import ConfigError
from ticketing.operate.config.load import LoadedNode, load_node

SECRETS = """
[secrets]
client_tokens = ["a-client-token"]
peer_secrets = ["a-peer-secret-of-some-length"]
admin_token = "an-admin-token-of-some-length"
"""

NODES = """
[[cluster.nodes]]
name = "node-1"
client = "127.0.0.1:5225"
[[cluster.nodes]]
name = "node-2"
client = "127.0.0.1:5226"
[[cluster.nodes]]
name = "node-3"
client = "127.0.0.1:5227"
"""

GOOD = '[node]\nplace = "node-2"\n' + NODES + SECRETS


def write(folder: Path, text: str) -> Path:
    path = folder / "node.toml"
    path.write_text(text)
    path.chmod(0o600)
    return path


def load(folder: Path, text: str) -> LoadedNode:
    return load_node(write(folder, text))


def problems(folder: Path, text: str) -> list[str]:
    with pytest.raises(ConfigError) as error:
        load(folder, text)
    name = str(folder / "node.toml")
    lines = [str(problem) for problem in error.value.problems]
    assert all(line.startswith(name) for line in lines)
    return [line.removeprefix(name) for line in lines]
