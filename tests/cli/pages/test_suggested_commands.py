"""A suggested command acts on the cluster that the user selected, and not on the one in the working directory."""

import pytest

from tests.support.terminal import on_terminal, terminal
from ticketing.cli.locking.background_stderr import background_stderr
from ticketing.cli.main import main
from ticketing.common.advice import HINT, Selection, cmd
from ticketing.operate.console import errors
from ticketing.operate.console.errors import addressing

pytestmark = pytest.mark.usefixtures("isolated")


@pytest.mark.parametrize(
    ("given", "command", "options"),
    [
        ({"config": "my prod"}, "node replace --node 3", "--config 'my prod' "),
        ({"config": "prod"}, "node start --node 3 --detach", "--config prod "),
        ({"config": "prod"}, "node start", ""),
        ({"config": "/srv/prod", "context": "prod"}, "form", "--context prod "),
        ({"admin_config": "prod/admin.toml"}, "form", "--admin-config prod/admin.toml "),
        ({"admin_config": "prod/admin.toml"}, "cert rotate", "--config prod/admin.toml "),
        ({"config": "prod", "admin_config": "ops.toml"}, "form", "--config prod --admin-config ops.toml "),
        ({"config": "prod", "admin_config": "ops.toml"}, "node start --all", "--config prod "),
    ],
)
def test_a_command_gets_the_options_that_it_takes(given, command, options):
    assert cmd.parse(command).line(Selection.of(**given)) == f"ticketing {options}{command}"


@pytest.mark.parametrize(
    ("words", "options"),
    [
        ("status --dir prod", "--config prod"),
        ("--admin-config prod status", "--config prod"),
        ("acquire k --wait 0 -c prod", "--config prod"),
    ],
)
def test_a_terminal_gets_the_path_and_a_pipe_does_not(run_cli, words, options):
    assert main(["init", "--dir", "prod", "--client-port", "26300"]) == 0
    assert f"ticketing {options} " in "\n".join(on_terminal(*words.split()).lines)
    _, out, err = run_cli(*words.split())
    assert "`ticketing " in out + err
    assert options not in out + err


@pytest.mark.parametrize(
    ("given", "command", "suggested"),
    [
        ({}, "node start --all", "TICKETING_CONFIG='my prod' ticketing node start --all"),
        ({}, "node start", "ticketing node start"),
        ({"addrs": ["127.0.0.1:1"]}, "status", "TICKETING_CONFIG='my prod' ticketing status"),
        ({"admin_config": "ops"}, "form", "TICKETING_CONFIG='my prod' ticketing --admin-config ops form"),
        ({"config": "test"}, "form", "ticketing --config test form"),
        ({"config": "/srv/test", "context": "test"}, "form", "ticketing --context test form"),
    ],
)
def test_a_command_gets_the_variable_unless_an_option_outranks_it(monkeypatch, given, command, suggested):
    monkeypatch.setenv("TICKETING_CONFIG", "my prod")
    assert cmd.parse(command).line(Selection.of(**given)) == suggested


def test_a_command_with_the_variable_is_not_broken():
    with terminal(30, TICKETING_CONFIG="my prod") as shown, addressing(errors.Audience(Selection.of())):
        errors.say(HINT + "then run: " + cmd.NODE_START(all=True).unquoted)
    assert shown.lines == ["hint: then run:", "  TICKETING_CONFIG='my prod' ticketing node start --all"]


@pytest.mark.costly(quick=1)
@pytest.mark.parametrize(
    ("words", "variables", "start"),
    [
        ("status", {"TICKETING_CONFIG": "prod"}, "TICKETING_CONFIG=prod ticketing "),
        ("acquire k --wait 0", {"TICKETING_CONFIG": "prod"}, "TICKETING_CONFIG=prod ticketing "),
        ("acquire k --wait 0 --addr 127.0.0.1:26300", {}, "`ticketing --config CLUSTER_DIR status`"),
        (
            "acquire k --wait 0",
            {"TICKETING_ADDRS": "127.0.0.1:26300"},
            "`ticketing --config CLUSTER_DIR status`",
        ),
    ],
)
def test_a_variable_or_an_address_never_leads_to_another_cluster(
    run_cli, monkeypatch, words, variables, start
):
    assert main(["init", "--dir", "prod", "--client-port", "26300"]) == 0
    for name, value in (variables | {"TICKETING_TOKEN": "s3cret" * 4}).items():
        monkeypatch.setenv(name, value)
    shown = "\n".join(on_terminal(*words.split()).lines)
    assert start in shown
    assert "s3cret" not in shown
    assert start not in "".join(run_cli(*words.split())[1:])


def test_a_command_that_typer_parses_notices_an_address_too(monkeypatch):
    monkeypatch.setattr("ticketing.cli.quick.parse_lock_command", lambda _invocation: None)
    shown = on_terminal("acquire", "k", "--wait", "0", "--addr", "127.0.0.1:26300")
    assert "`ticketing --config CLUSTER_DIR status`" in "\n".join(shown.lines)


def test_a_hint_keeps_the_cluster_while_a_job_runs(monkeypatch):
    monkeypatch.setattr("ticketing.cli.locking.background_stderr.FLUSH_S", 60)
    with terminal() as shown, background_stderr(), addressing(errors.Audience(Selection(config="prod"))):
        errors.say("Check the cluster with " + cmd.STATUS + ".")
    assert shown.lines == ["Check the cluster with `ticketing --config prod status`."]


@pytest.mark.parametrize("folder", ["ticketing-cluster", "new"])
def test_init_leads_to_the_new_cluster_whatever_the_variable_names(folder):
    lines = on_terminal("init", "--no-permit", "--dir", folder, TICKETING_CONFIG="prod").lines
    assert f"  ticketing --config {folder} node start --all --detach" in lines
    assert f"`ticketing --config {folder} form --first`" in " ".join(lines)
