import shutil
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from ticketing.common.inputs.problems import ConfigError
from ticketing.operate.config.directory.create import plan_cluster, write_cluster
from ticketing.operate.config.directory.find import choose_node, node_files, search_path
from ticketing.server.shell.state_dir import StateLock


@pytest.fixture
def cluster(tmp_path: Path) -> Path:
    folder = tmp_path / "ticketing-cluster"
    write_cluster(plan_cluster(nodes=3, now_ms=1), folder)
    return folder


@contextmanager
def running(cluster: Path, *numbers: int) -> Iterator[None]:
    with ExitStack() as stack:
        for number in numbers:
            stack.callback(StateLock(cluster / f"node-{number}" / "state").release)
        yield


@pytest.mark.parametrize("where", ["..", "."])
def test_first_stopped_node_is_chosen(cluster: Path, where: str) -> None:
    here = cluster / where
    assert choose_node(here).file.parent.name == "node-1"
    with running(cluster, 1):
        chosen = choose_node(here)
        assert chosen.file.parent.name == "node-2"
        assert chosen.note == "starting node-2 of node-1, node-2, node-3 (already running: node-1)"
    with running(cluster, 1, 2, 3), pytest.raises(ConfigError, match="every node here is running already"):
        choose_node(here)


def test_node_is_selected_by_number_name_or_path(cluster: Path) -> None:
    wanted = cluster / "node-3" / "node.toml"
    assert choose_node(cluster.parent, None, "3").file == wanted
    assert choose_node(cluster.parent, None, "node-3").file == wanted
    assert choose_node(cluster.parent, cluster, "3").file == wanted
    assert choose_node(cluster.parent, wanted).file == wanted
    assert choose_node(cluster.parent, wanted.parent).file == wanted
    assert choose_node(wanted.parent).file == wanted


def test_conflicting_selection_is_rejected(cluster: Path) -> None:
    with pytest.raises(ConfigError, match="is the file of node-3, not of node-2"):
        choose_node(cluster, cluster / "node-3", "2")
    with pytest.raises(ConfigError, match="has no node-4; its nodes are node-1, node-2, node-3"):
        choose_node(cluster, None, "4")


def test_missing_configuration_suggests_init(tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match="no node is configured here") as error:
        choose_node(tmp_path)
    assert "ticketing init" in str(error.value.hint)


def test_nodes_sort_numerically(tmp_path: Path) -> None:
    for number in (10, 2):
        folder = tmp_path / f"node-{number}"
        folder.mkdir()
        (folder / "node.toml").write_text("[node]\n")
    assert choose_node(tmp_path).file.parent.name == "node-2"


@pytest.mark.parametrize("copy", ["../backup-1", "../node-1", "node-1.bak", "backup-1", "node-1-1"])
def test_a_copy_of_a_node_directory_is_never_preferred(cluster: Path, copy: str) -> None:
    shutil.copytree(cluster / "node-1", cluster / copy)
    assert choose_node(cluster.parent).file == cluster / "node-1/node.toml"
    assert search_path(cluster.parent)[0] == cluster
    assert list(node_files(cluster)) == ["node-1", "node-2", "node-3"]
