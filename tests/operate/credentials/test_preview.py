"""`config push --dry-run` shows every file and each changed value. `Hosts.run` fails if a secret is printed."""

import shutil

import pytest

from tests.operate.credentials.hosts import NODES
from tests.support.terminal import on_terminal
from ticketing.operate.config.edit import set_values


@pytest.fixture
def hosts(make_hosts):
    hosts = make_hosts("ssh", tls=True)
    hosts.run("config push")
    return hosts


def preview(hosts, options=""):
    """Return the first host's differences, after checking that they cover the files of the real push."""
    before = hosts.files()
    rows = hosts.run(f"config push --dry-run {options}")["nodes"]
    assert hosts.files() == before
    shown = hosts.output
    for row, pushed in zip(rows, hosts.run(f"config push {options}")["nodes"], strict=True):
        assert row["changed"] == pushed["changed"]
        assert {each["file"] for each in row["differences"]} == set(row["changed"])
    hosts.output = shown
    return {(each["file"], each["key"]): each["change"] for each in rows[0]["differences"]}


def test_a_changed_quota_names_its_token_and_the_file_with_the_revision(hosts):
    for name in ("billing", "reports"):
        hosts.run(f"token add --name {name} --max-held 600")
    for node in NODES:
        set_values(hosts.root / node / "node.tokens.toml", {"tokens[2].max_held": 6})
    assert preview(hosts) == {
        ("node.toml", ""): "no setting changes, only the token revision, comments or layout",
        ("node.tokens.toml", "tokens[reports].max_held"): "600 -> 6",
    }


def test_secrets_are_only_counted(hosts):
    hosts.run("token add --name reports --prefix reports/ --files-only")
    hosts.run("cert renew --node 1 --files-only")
    for node in NODES:
        set_values(hosts.root / node / "node.toml", {"secrets.client_tokens": ["plain-words"]})
    found = preview(hosts)
    assert found["node.toml", "secrets.client_tokens"] == "1 added and 1 removed (secrets are not shown)"
    assert found["node.tokens.toml", "tokens[reports].secrets"].startswith("1 added and 0 removed")
    assert found["node.tokens.toml", "tokens[reports].prefixes"] == "(not set) -> [reports/]"
    assert found["tls/node.key", ""] == "the content is replaced"
    assert "plain-words" not in hosts.output


def test_a_forced_push_shows_what_it_takes_from_a_host(hosts):
    file = hosts.directories["node-1"] / "node.toml"
    set_values(file, {"log.level": "debug", "secrets.mistyped": "plain-words"})
    assert preview(hosts, "--force")["node.toml", "log.level"] == "debug -> (not set)"
    assert "plain-words" not in hosts.output
    file.write_text("[")
    assert "not valid TOML" in preview(hosts, "--force")["node.toml", ""]
    shutil.rmtree(file.parent)
    assert set(preview(hosts).values()) == {"the host gets this file for the first time"}


def test_a_terminal_shows_the_values_below_their_node(hosts):
    set_values(hosts.root / "node-3/node.toml", {"limits.keys": 7})
    assert (
        on_terminal("config", "push", "--dry-run").lines[-1] == "    node.toml: limits.keys: (not set) -> 7"
    )
