"""What every command has in common."""

import re
import shlex
import sys

import pytest

from ticketing.cli.help import help_page
from ticketing.cli.typer_classes import Command
from tools import cli_reference

CONTEXTS = {context.command_path: context for context in cli_reference.contexts()}


@pytest.mark.parametrize("path", CONTEXTS)
def test_help_has_a_short_summary_and_an_unwrapped_example(run_cli, monkeypatch, path):
    monkeypatch.setenv("COLUMNS", "50")
    page = help_page(CONTEXTS[path])
    code, out, err = run_cli(*path.split()[1:], "-h")
    assert (code, err) == (0, "")
    assert out.startswith(f"Usage: {path} ")
    assert page.example[0] in out
    assert path == "ticketing" or len(page.paragraphs[0]) <= 62
    assert all(text for rows in page.sections.values() for _, text in rows)


@pytest.mark.parametrize("path", CONTEXTS)
def test_example_parses_and_ctrl_c_exits_quietly(run_cli, monkeypatch, path):
    def interrupt(*_):
        raise KeyboardInterrupt

    monkeypatch.setattr(Command, "invoke", interrupt)
    monkeypatch.setattr("ticketing.cli.quick.parse_lock_command", lambda _: None)
    line = re.split(r" [>&|]", help_page(CONTEXTS[path]).example[0])[0]
    assert run_cli(*shlex.split(line.removeprefix("Example: ticketing "))) == (130, "", "")


def test_the_root_lists_each_commands_own_summary():
    for name, summary in CONTEXTS["ticketing"].command.summaries.items():
        assert help_page(CONTEXTS[f"ticketing {name}"]).paragraphs[0] == summary, "update SECTIONS in app.py"


def test_every_command_with_output_accepts_json():
    for path, context in CONTEXTS.items():
        flags = {flag for parameter in context.command.params for flag in parameter.opts}
        assert ("--json" in flags) == ("--output" in flags), path


@pytest.mark.parametrize(
    ("terminal", "no_color", "styled"), [(True, "", True), (True, "1", False), (False, "", False)]
)
def test_help_is_grouped_and_styled_only_on_a_terminal(run_cli, monkeypatch, terminal, no_color, styled):
    monkeypatch.setattr(sys.stdout, "isatty", lambda: terminal)
    monkeypatch.setenv("NO_COLOR", no_color)
    monkeypatch.setenv("TERM", "xterm")
    out = run_cli("--help")[1]
    assert ("\x1b[" in out) is styled
    assert re.search("Get started.*Locks.*Inspect.*Operate", out, re.DOTALL)
    assert "..." not in out


def test_run_without_the_separator_suggests_it(run_cli):
    assert "put -- before" in run_cli("run", "job", "ls", "-l")[2]
