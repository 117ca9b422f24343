from pathlib import Path

import pytest

from ticketing.common.inputs.problems import ConfigError
from ticketing.operate.config.check import check_path, effective_values
from ticketing.operate.config.directory.create import plan_cluster, write_cluster
from ticketing.operate.config.edit import set_values


@pytest.fixture
def cluster(tmp_path: Path) -> Path:
    write_cluster(plan_cluster(nodes=3, now_ms=1), tmp_path / "c")
    return tmp_path / "c"


def change(path: Path, old: str, new: str) -> None:
    text = path.read_text()
    assert old in text
    path.write_text(text.replace(old, new, 1))


def test_cluster_directory_is_valid(cluster: Path) -> None:
    found = check_path(cluster)
    assert [checked.kind for checked in found] == ["client", "admin", "node", "node", "node"]
    assert not any(checked.problems or checked.warnings for checked in found)


def test_errors_of_all_files_are_reported(cluster: Path) -> None:
    change(cluster / "client.toml", "tls = ", "tsl = ")
    change(cluster / "node-2/node.toml", "place = ", "plaec = ")
    bad = [checked for checked in check_path(cluster) if checked.problems]
    assert [checked.file.name for checked in bad] == ["client.toml", "node.toml"]


def test_differing_cluster_sections_are_reported(cluster: Path) -> None:
    change(cluster / "node-3/node.toml", "# delta_ms = 500", "delta_ms = 400")
    bad = [checked for checked in check_path(cluster) if checked.problems]
    assert [checked.file.parent.name for checked in bad] == ["node-3"]
    assert "would not form a domain together" in bad[0].problems[0].message


def test_auto_recover_on_only_some_nodes_is_a_warning(cluster: Path) -> None:
    for number, warned in ((1, ["node-2", "node-3"]), (2, ["node-3"]), (3, [])):
        set_values(cluster / f"node-{number}/node.toml", {"cluster.auto_recover": True})
        assert [checked.file.parent.name for checked in check_path(cluster) if checked.warnings] == warned


@pytest.mark.parametrize(
    ("value", "automatic", "valid"),
    [("majority", True, True), ("majority", False, False), ("most", True, False)],
)
def test_recover_with_needs_a_known_value_auto_recover_and_agreement(cluster, value, automatic, valid):
    set_values(
        cluster / "node-2/node.toml", {"cluster.auto_recover": automatic, "cluster.recover_with": value}
    )
    (checked,) = (each for each in check_path(cluster) if each.file == cluster / "node-2/node.toml")
    assert "cluster.recover_with" in str(checked.warnings if valid else checked.problems)


def test_empty_directory_is_rejected(tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match="holds none of"):
        check_path(tmp_path)


def test_effective_values_have_sources_and_no_secrets(cluster: Path) -> None:
    file = cluster / "node-1/node.toml"
    rows = {value.key: value for value in effective_values(file)}
    assert rows["node.place"].source.startswith("line ")
    assert rows["cluster.delta_ms"][1:] == ("500", "default")
    assert rows["cluster.nodes[3].client"].value == "127.0.0.1:5227"
    assert rows["secrets.client_tokens"].value == "(1 not shown)"
    text = file.read_text()
    for value in rows.values():
        assert len(value.value) < 40 or value.value not in text


@pytest.mark.parametrize(
    ("name", "key"), [("client.toml", "addrs"), (".", "addrs"), ("admin.toml", "nodes[1].admin")]
)
def test_client_and_admin_files_can_be_shown(cluster, name, key):
    values = {row.key: row.value for row in effective_values(cluster / name)}
    assert values[key].startswith("127.0.0.1:")
    assert values["token"] == "(1 not shown)"
