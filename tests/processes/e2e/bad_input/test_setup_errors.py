"""Setup mistakes give a clear error and the right exit code, and leave nothing running."""

import asyncio
import os
import shutil
import tomllib
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.support.cluster import (
    Cluster,
    CommandResult,
    NodeProcess,
    occupied,
    port_is_free,
    run_ticketing,
    wait_status,
)
from tests.support.fixtures import MakeCluster
from tests.support.waiting import until_async
from ticketing.server.shell.state_dir import running_pid

FAILURE = 1
USAGE = 2
UNREACHABLE = 7
REFUSED = 8


def assert_error(result: CommandResult, *wanted: str) -> None:
    """Assert an error message that contains `wanted` and no traceback."""
    assert "Traceback" not in result.error
    assert result.out == ""
    for text in wanted:
        assert text in result.error, result.error


def ports(node: NodeProcess) -> list[int]:
    return [int(address.rpartition(":")[2]) for address in (node.client, node.peer, node.admin) if address]


def assert_released(node: NodeProcess) -> None:
    """Assert that the node's ports and state lock are free."""
    assert all(map(port_is_free, ports(node)))
    assert running_pid(node.folder / "state") is None


@pytest.mark.parametrize("count", ["0", "2", "4", "6", "7", "-3", "three", "1000000"])
def test_init_refuses_a_wrong_number_of_nodes(tmp_path: Path, count: str) -> None:
    result = run_ticketing("init", "--nodes", count, "--dir", "cluster", folder=tmp_path)
    assert result.status == USAGE, result
    assert_error(result, "error: ")
    assert not any(tmp_path.iterdir())


def test_init_never_overwrites(make_cluster: MakeCluster, tmp_path: Path) -> None:
    cluster = make_cluster(1)
    before = {path: path.read_bytes() for path in cluster.folder.rglob("*") if path.is_file()}
    result = run_ticketing("init", "--nodes", "3", "--dir", cluster.folder, folder=tmp_path)
    assert result.status == USAGE, result
    assert_error(result, "error: ", str(cluster.folder))
    assert {path: path.read_bytes() for path in cluster.folder.rglob("*") if path.is_file()} == before


def test_init_refuses_ports_out_of_range(tmp_path: Path) -> None:
    result = run_ticketing("init", "--client-port", "64800", "--dir", "cluster", folder=tmp_path)
    assert result.status == USAGE, result
    assert_error(result, "error: ", "--client-port", "63533")
    assert not any(tmp_path.iterdir())


def without_last_node(text: str) -> str:
    return text[: text.rindex("[[cluster.nodes]]")] + text[text.index("\n[listen]") :]


CORRUPTIONS: dict[str, tuple[Callable[[str], str | bytes], str]] = {
    "two nodes": (without_last_node, "2 nodes"),
    "no TOML": (lambda text: text + "\n[node\n", "node.toml"),
    "no UTF-8": (lambda text: text.encode() + b"\n# \xff\n", "node.toml"),
    "unknown key": (lambda text: text.replace("[log]", "[log]\nlevle = 1"), "levle"),
    "wrong type": (lambda text: text.replace('state = "state"', "state = 7"), "node.state"),
    "unknown place": (lambda text: text.replace('place = "node-1"', 'place = "node-9"'), "node-9"),
    "an address twice": (
        lambda text: text.replace('name = "node-2"\nclient', 'name = "node-2"\npeer', 1),
        "node",
    ),
    "a port too high": (lambda text: text.replace(f":{port_in(text)}", ":70000"), "70000"),
    "an empty token": (
        lambda text: text.replace("client_tokens = [", 'client_tokens = ["", '),
        "client_tokens",
    ),
    "an empty file": (lambda text: "", "node.toml"),
}


def port_in(text: str, node: int = 0) -> str:
    return str(tomllib.loads(text)["cluster"]["nodes"][node]["client"].rpartition(":")[2])


@pytest.fixture(scope="module")
def written(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A three-node cluster directory for tests to copy."""
    return Cluster(tmp_path_factory.mktemp("written") / "cluster").folder


@pytest.fixture
def node(written: Path, tmp_path: Path) -> NodeProcess:
    """The first node of a fresh copy, not started."""
    return NodeProcess(Path(shutil.copytree(written, tmp_path / "cluster")) / "node-1")


@pytest.mark.parametrize("case", CORRUPTIONS)
def test_invalid_configuration_starts_nothing(node: NodeProcess, case: str) -> None:
    corrupt, named = CORRUPTIONS[case]
    content = corrupt(node.config.read_text())
    node.config.write_bytes(content if isinstance(content, bytes) else content.encode())
    result = run_ticketing("node", "start", folder=node.folder)
    assert result.status == USAGE, result
    assert_error(result, "error: ", str(node.config), named)
    assert_released(node)


def test_missing_or_unreadable_configuration_starts_nothing(node: NodeProcess, tmp_path: Path) -> None:
    empty = tmp_path / "empty"
    empty.mkdir()
    result = run_ticketing("node", "start", folder=empty)
    assert result.status == USAGE, result
    assert_error(result, "error: ", str(empty / "node.toml"), "ticketing init")
    result = run_ticketing("node", "start", "--config", empty / "other.toml", folder=empty)
    assert result.status == USAGE, result
    assert_error(result, "error: ", "other.toml")

    if os.geteuid() == 0:  # Root ignores file modes.
        node.config.unlink()
        node.config.mkdir()
        result = run_ticketing("node", "start", "--config", node.config, folder=node.folder)
    else:
        node.config.chmod(0)
        result = run_ticketing("node", "start", folder=node.folder)
    assert result.status == USAGE, result
    assert_error(result, "error: ", "node.toml")
    assert_released(node)


@pytest.mark.parametrize("name", ["permit.json", "record.json", "floor.json"])
def test_corrupt_state_file_starts_nothing(node: NodeProcess, name: str) -> None:
    damaged = node.folder / "state" / name
    damaged.write_bytes(b'{"first_token": "18832')
    result = run_ticketing("node", "start", folder=node.folder)
    assert result.status == USAGE, result
    assert_error(result, str(damaged))
    assert_released(node)


@pytest.mark.parametrize("which", ["client", "peer", "admin"])
async def test_port_in_use_is_reported_and_a_retry_succeeds(make_cluster: MakeCluster, which: str) -> None:
    cluster = make_cluster()
    node = cluster.nodes[0]
    address = getattr(node, which)
    with occupied(address):
        result = await asyncio.to_thread(run_ticketing, "node", "start", folder=node.folder)
        assert result.status == FAILURE, result  # A retry may succeed.
        assert_error(result, address, "in use")
        assert [port for port in ports(node) if not port_is_free(port)] == [int(address.rpartition(":")[2])]
    cluster.start()
    await cluster.leader()


async def test_wrong_peer_secret_is_refused_and_logged_on_both_sides(make_cluster: MakeCluster) -> None:
    cluster = make_cluster()
    misconfigured, *others = cluster.nodes
    settings = misconfigured.config.read_text()
    secret = tomllib.loads(settings)["secrets"]["peer_secrets"][0]
    misconfigured.config.write_text(settings.replace(secret, secret[::-1]))
    cluster.start()

    async def others_miss_it() -> bool:
        statuses = await asyncio.gather(*(node.status() for node in others))
        return all(
            status is not None and status["links"]["missing"] == [misconfigured.place] for status in statuses
        )

    await until_async(others_miss_it, "only the misconfigured node has no links")
    status = await wait_status(others[0])
    assert status["role"] == "waiting"
    assert any(misconfigured.place in text for text in status["membership"]["waiting_for"]), status[
        "membership"
    ]
    await others[0].logged("secret")
    await misconfigured.logged("secret")
    assert secret not in others[0].log.read_text() + misconfigured.log.read_text()


async def test_different_configuration_blocks_bootstrap_and_is_named(
    make_cluster: MakeCluster,
) -> None:
    cluster = make_cluster()
    misconfigured = cluster.nodes[1]
    settings = misconfigured.config.read_text()
    assert "# delta_ms = 500" in settings
    misconfigured.config.write_text(settings.replace("# delta_ms = 500", "delta_ms = 400"))
    cluster.start()

    async def named() -> bool:
        status = await cluster.nodes[0].status()
        return status is not None and any(
            misconfigured.place in text and "configuration" in text
            for text in status["membership"]["waiting_for"]
        )

    await until_async(named, "node-1 names the node that differs")


@pytest.mark.parametrize(
    "words",
    [
        ["k" * 129],
        ["좌" * 43],
        [""],
        ["a b"],
        ["k", "--wait", "256"],
        ["k", "--wait", "-1"],
        ["k", "--wait", "nan"],
        ["k", "--lease", "0"],
        ["k", "--lease", "251"],
        ["k", "--lease", "5", "--budget", "6"],
    ],
    ids=lambda words: " ".join(words)[:20],
)
def test_acquire_validates_arguments_before_connecting(tmp_path: Path, words: list[str]) -> None:
    result = run_ticketing("acquire", *words, "--addr", "127.0.0.1:1", folder=tmp_path, within_s=10)
    assert result.status == USAGE, result
    assert_error(result, "error: ")


def test_acquire_reports_an_unreachable_cluster(tmp_path: Path) -> None:
    result = run_ticketing(
        "acquire", "k", "--wait", "1", "--addr", "127.0.0.1:1", folder=tmp_path, within_s=15
    )
    assert result.status == UNREACHABLE, result
    assert_error(result, "error: ", "127.0.0.1:1")


async def test_acquire_with_a_wrong_token_is_refused(cluster: Cluster, tmp_path: Path) -> None:
    await cluster.leader()
    (tmp_path / "token").write_text("wrong\n")
    words = [word for node in cluster.nodes for word in ("--addr", node.client)]
    result = await asyncio.to_thread(
        run_ticketing, "acquire", "k", *words, "--token-file", tmp_path / "token", folder=tmp_path
    )
    assert result.status == REFUSED, result
    assert_error(result, "error: ")
