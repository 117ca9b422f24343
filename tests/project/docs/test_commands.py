"""Every `ticketing` command that the manual or a message recommends exists and has the options named."""

import re

import pytest
import typer

from tests.project.docs.pages import PAGES
from tests.support.new_user import PROJECT
from ticketing.cli.app import app

# A command starts a code span or a line of a code block, or follows a prompt or a shell keyword.
COMMAND = re.compile(r"(?:`|^|[$#*] |\$\(|until |-- )ticketing ([a-z][^`\n|;&#)]*)", re.MULTILINE)


def unknown_word(line):
    """Return the first subcommand or option that the CLI does not have."""
    command, words = typer.main.get_command(app), line.partition(" -- ")[0].split()
    while hasattr(command, "list_commands") and words and re.fullmatch(r"[a-z][a-z-]*", words[0]):
        name = words.pop(0)
        if (command := command.get_command(None, name)) is None:
            return name
    known = {"--help", "--debug"}.union(
        *([*option.opts, *option.secondary_opts] for option in command.params)
    )
    return next((flag for flag in re.findall(r"--[a-z][a-z-]*", " ".join(words)) if flag not in known), None)


@pytest.mark.parametrize(
    ("line", "word"),
    [("node begin", "begin"), ("node start --every", "--every"), ("run key --quiet -- ls --all", None)],
)
def test_the_check_finds_unknown_words(line, word):
    assert unknown_word(line) == word


def test_commands_in_the_manual():
    code = (span for page in PAGES for span in re.findall(r"```.*?```|`[^`]+`", page.read_text(), re.DOTALL))
    lines = {line for span in code for line in COMMAND.findall(span)}
    assert "node start --all --detach" in lines
    assert [line for line in lines if unknown_word(line)] == []


def test_commands_in_messages():
    sources = (path.read_text() for path in PROJECT.glob("ticketing/**/*.py"))
    lines = {line for source in sources for line in re.findall(r'`ticketing ([a-z][^`"\n]*)', source)}
    assert "status" in lines
    assert [line for line in lines if unknown_word(line)] == []
