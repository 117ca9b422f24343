import tempfile
import tomllib
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from ticketing.common.inputs.problems import ConfigError
from ticketing.operate.config.edit import edited, set_values

FILE = """\
# kept
[node]
place = "node-1"  # this comment goes with its value

[[cluster.nodes]]
name = "node-1"
client = "a:1"

[[cluster.nodes]]
name = "node-2"
client = "b:1"

[listen]

[secrets]
# kept too
client_tokens = [
    "one",  # kept not
    "two",
]
admin_token = "x"
"""


def test_edit_keeps_comments() -> None:
    result = with_value(FILE, "secrets.client_tokens", ["new"])
    assert 'client_tokens = ["new"]\nadmin_token = "x"' in result
    assert "# kept\n" in result
    assert "# kept too\n" in result


def test_array_of_tables_is_indexed() -> None:
    result = tomllib.loads(with_value(FILE, "cluster.nodes[2].client", "c:9"))
    assert [node["client"] for node in result["cluster"]["nodes"]] == ["a:1", "c:9"]


def test_missing_key_is_added() -> None:
    assert tomllib.loads(with_value(FILE, "listen.client", "0.0.0.0:1"))["listen"] == {"client": "0.0.0.0:1"}
    assert (
        tomllib.loads(with_value(FILE, "cluster.nodes[1].peer", "a:2"))["cluster"]["nodes"][0]["peer"]
        == "a:2"
    )


@pytest.mark.parametrize(
    "text", ["a = 1", 'tls = { ca = "x" }', 'tls.ca = "x"', '\ufeff[tls]\r\nca = "x"\r\n']
)
def test_every_table_style_can_be_edited(text):
    assert tomllib.loads(with_value(text, "tls.ca", "y"))["tls"] == {"ca": "y"}


def with_value(text, key, value):
    with tempfile.TemporaryDirectory() as directory:
        path = Path(directory, "node.toml")
        path.write_text(text)
        return edited(path, {key: value}).decode()


@pytest.mark.costly
@settings(max_examples=60, deadline=None)
@given(
    value=st.lists(
        st.text(st.characters(exclude_categories=["Cs"], exclude_characters="\x1b"), max_size=8), max_size=3
    )
)
def test_strings_round_trip(value: list[str]) -> None:
    assert (
        tomllib.loads(with_value(FILE, "secrets.client_tokens", value))["secrets"]["client_tokens"] == value
    )


def test_impossible_edit_changes_nothing(tmp_path: Path) -> None:
    path = tmp_path / "node.toml"
    path.write_text('secrets = "x"\n')
    with pytest.raises(ConfigError, match=r"set secrets\.client_tokens by hand"):
        set_values(path, {"secrets.client_tokens": ["y"]})
    assert "x" in path.read_text()


def test_edited_file_is_private(tmp_path: Path) -> None:
    path = tmp_path / "node.toml"
    path.write_text(FILE)
    path.chmod(0o644)
    set_values(path, {"secrets.admin_token": "y", "secrets.client_tokens": ["z"]})
    assert tomllib.loads(path.read_text())["secrets"] == {"client_tokens": ["z"], "admin_token": "y"}
    assert path.stat().st_mode & 0o777 == 0o600
    assert list(tmp_path.iterdir()) == [path]


TEMPLATE = "[log]\n# The level.\n# level = 'info'\n\n# About limits.\n[limits]\n# format = 1\n"


@pytest.mark.parametrize("newline", ["\n", "\r\n"])
@pytest.mark.parametrize(("name", "above"), [("level", "# level = 'info'\n"), ("format", "[log]\n")])
def test_a_new_key_goes_below_its_default_or_its_header(name, above, newline):
    expected = TEMPLATE.replace(above, f'{above}{name} = "x"\n').replace("\n", newline)
    assert with_value(TEMPLATE.replace("\n", newline), f"log.{name}", "x") == expected


def test_deleting_a_missing_key_creates_no_table():
    assert with_value(TEMPLATE, "history.enabled", None) == TEMPLATE
