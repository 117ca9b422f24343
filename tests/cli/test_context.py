"""How a command gets its context, and how its result is printed."""

import json

import pytest
import typer

from ticketing.cli.arguments import Invocation
from ticketing.cli.context import Context
from ticketing.cli.exit import run_command
from ticketing.cli.options import AdminContext, Reason, Yes, new_app
from ticketing.operate.console.errors import CommandFailed, ExitCode
from ticketing.operate.console.result import Note, Result, warning
from tools import cli_reference


@pytest.fixture
def run(capsys):
    """Run a function as a command, and return its exit code, standard output and standard error."""

    def run(function, *words):
        app = new_app()
        app.command()(function)
        command = typer.main.get_command(app)
        code = run_command(
            lambda line: command.main(line.words, standalone_mode=False, obj=line), Invocation.split(words)
        )
        return code, *capsys.readouterr()

    return run


@pytest.mark.parametrize(
    ("words", "out", "err"),
    [([], "one\ntwo\n", "between\nwarning: last\n"), (["--json"], '{"n": 2}\n', "warning: last\n")],
)
def test_json_replaces_the_text_but_not_the_notes_or_the_exit_code(run, words, out, err):
    def count() -> Result:
        return Result({"n": 2}, ["one", Note("between"), "two"], ExitCode.UNHEALTHY, [warning("last")])

    assert run(count, *words) == (9, out, err)


def test_a_failure_follows_the_result_and_decides_the_exit_code(run):
    def release() -> Result:
        failure = CommandFailed("not held", ExitCode.NOTHING_HELD)
        return Result({"released": False}, (), ExitCode.UNHEALTHY, failure=failure)

    assert run(release, "--json") == (10, '{"released": false}\n', "error: not held\n")


def test_a_streaming_command_prints_each_result_and_returns_its_exit_code(run):
    def count(context: Context) -> int:
        for n in (1, 2):
            context.emit(Result({"n": n}, f"line {n}"))
        return ExitCode.BUSY

    assert run(count) == (4, "line 1\nline 2\n", "")
    assert [json.loads(line) for line in run(count, "-o", "json")[1].splitlines()] == [{"n": 1}, {"n": 2}]


def test_an_unknown_format_is_refused_before_the_command_runs(run):
    def change() -> Result:
        pytest.fail("the command ran")

    assert run(change, "-o", "xml") == (2, "", "error: --output must be text or json, not 'xml'\n")


def test_shared_options_stand_in_the_place_of_the_context_and_load_nothing_until_used(run, isolated):
    def show(reason: Reason = "", *, context: AdminContext, yes: Yes = False) -> Result:
        return Result({}, f"{reason} {context.flags.config} {yes}")

    assert run(show, "--config", "missing.toml", "--reason", "why", "-y") == (
        0,
        "why missing.toml True\n",
        "",
    )
    flags = [word for word in run(show, "--help")[1].split() if word.startswith("--")]
    assert flags[:7] == ["--reason", "--config,", "--dir", "--context", "--admin-config", "--yes", "--output"]


def test_only_demo_and_completion_lack_json_output():
    commands = [
        context for context in cli_reference.contexts() if not hasattr(context.command, "list_commands")
    ]
    text_only = {c.info_name for c in commands if all("--output" not in p.opts for p in c.command.params)}
    assert text_only == {"demo", "completion"}
