"""Aliases, and suggestions for unknown commands and options."""

import json

import pytest

from ticketing import __version__
from ticketing.cli import suggestions
from tools import cli_reference

pytestmark = pytest.mark.usefixtures("isolated")


@pytest.mark.parametrize(
    ("line", "meant"),
    [
        ("acquire k --ttl 5", "--lease"),
        ("run k --timeout 5 -- true", "--wait"),
        ("run k -n -- true", "--wait 0"),
        ("acquire k --laese 5", "--lease"),
        ("status --cluster prod", "--context"),
        ("init --config x", "--dir"),
        ("release k 1 --ttl 5", None),
        ("node status", "'ticketing status'"),
        ("node strat", "'node start'"),
        ("lock list", "'locks list'"),
        ("lock k", "'acquire'"),
        ("locks release k", "'ticketing release'"),
        ("stauts", "'status'"),
        ("context delete a", "'context remove'"),
        ("node restart --all", "--rolling"),
        ("events -w", "--follow"),
        ("locks history -f", "--watch"),
        ("top --limit 5", "--rows"),
        ("locks list --rows 5", "--limit"),
        ("leader transfer 2", "'node transfer-leader'"),
        ("move-leader", "'node transfer-leader'"),
        ("cluster --nodes 3", "'init'"),
        ("init --port 9000", "--client-port"),
        ("acquire k --server localhost:9000", "--addr"),
        ("status --server localhost:9000", None),
        ("frobnicate", None),
    ],
)
def test_a_suggestion_follows_the_meaning(run_cli, line, meant):
    code, _, err = run_cli(*line.split())
    assert code == 2
    assert err.splitlines()[0].partition("Did you mean ")[2] == (f"{meant}?" if meant else "")


@pytest.mark.parametrize(
    ("line", "advice"),
    [
        ("release seat", "`ticketing locks show seat`"),
        ("release 77", "ticketing release KEY TOKEN"),
        ("extend seat --lease 60", "ticketing extend seat TOKEN --lease 60"),
        ("renew seat --lease 60", "ticketing extend KEY TOKEN"),
        ("locks revoke seat", "`ticketing locks show seat`"),
        ("release seat --force", "ticketing locks revoke KEY TOKEN --reason TEXT"),
        ("unlock seat --force", "ticketing locks revoke KEY TOKEN --reason TEXT"),
        ("release seat --force --context prod", "ticketing --context prod locks revoke"),
        ("--context=prod destroy", "ticketing --context prod node stop --all"),
        ("node restart 2 --yes", "omit --yes"),
        ("doctor --check", "omit --check"),
        ("metrics", "/metrics on the admin address"),
        ("--context=prod metrics", "ticketing --context prod deploy monitoring"),
        ("status seat", "ticketing locks show KEY"),
        ("status --interval", "--help"),
        ("status --server localhost:9000", "the cluster's directory with --config"),
        ("locks list --addr localhost:9000", "the cluster's directory with --config"),
        ("node start --port 9000", "ticketing init --dir DIR --client-port PORT"),
        ("clock check", "ticketing clock --check"),
        ("node replace 2 --wait 60", "takes no duration"),
        ("resize --nodes 5 --wait 2m", "takes no duration"),
        ("support-bundle -o report.tar.gz", "--out report.tar.gz"),
    ],
)
def test_a_wrong_guess_gets_the_next_step(run_cli, line, advice):
    code, out, err = run_cli(*line.split())
    assert (code, out) == (2, "")
    assert advice in err.partition("hint: ")[2]


def test_every_suggestion_exists_and_no_guess_is_a_command():
    paths = {context.command_path.removeprefix("ticketing ") for context in cli_reference.contexts()}
    assert set(suggestions._COMMANDS.values()) <= paths
    assert not set(suggestions._COMMANDS) & paths


def test_a_commands_own_option_before_it_is_told_where_to_go(run_cli):
    assert "after its name" in run_cli("--check", "status")[2]
    assert "after its name" in run_cli("--json", "--check", "status")[2]


@pytest.mark.parametrize("group", ["locks", "node", "token", "context"])
def test_ls_is_list(run_cli, group):
    assert run_cli(group, "ls", "--help") == run_cli(group, "list", "--help")


def test_version_is_a_command(run_cli):
    assert run_cli("version") == run_cli("--version")
    assert json.loads(run_cli("-o", "json", "version")[1])["version"] == __version__
