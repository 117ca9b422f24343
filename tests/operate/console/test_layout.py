"""Pages fit their width, and keep what people copy."""

import pytest
from hypothesis import given
from hypothesis import strategies as st
from rich.cells import cell_len

from ticketing.common.advice import HINT, NO_SELECTION, cmd
from ticketing.operate.console.page.blocks import WIDE, Column, Facts, Table, Verdict, message
from ticketing.operate.console.page.layout import Layout
from ticketing.operate.console.text import ASCII, UNICODE, Cell, Tone, plain
from ticketing.operate.console.words import sentence

TOKEN = "18446744073709551615"
COLUMNS = (
    Column("KEY", cut_to=12),
    Column("TOKEN"),
    Column("NOTE", 1, cut_to=8, wraps=True),
    Column("TERM", WIDE),
)
texts = st.text("ab /`[]좌석é\x1b\n\x9b\u202e", min_size=1, max_size=150)


def lines(page, width=80, glyphs=UNICODE, **options):
    return [plain(line) for line in Layout(width, glyphs, **options).lines(page)]


@given(texts, texts, st.integers(30, 120), st.sampled_from([UNICODE, ASCII]), st.booleans())
def test_any_key_and_note_fit_and_leave_the_token_whole(key, note, width, glyphs, wide):
    page = [
        Verdict(Tone.GOOD, Cell(key)),
        Facts([("Note", Cell(note))]),
        Table(COLUMNS, [(key, TOKEN, note, "7")]),
    ]
    shown = lines(page, width, glyphs, wide=wide)
    assert max(map(cell_len, shown)) <= width
    assert any(TOKEN in line for line in shown)
    assert all(line.isprintable() for line in shown)


def test_minor_columns_yield_before_the_key_is_cut_further_and_wide_keeps_all():
    table = Table(COLUMNS, [("seat/" + "x" * 30, TOKEN, "note", "7")])
    assert lines([table], 36) == [
        "KEY             TOKEN",
        f"seat/xx…xxxxxx  {TOKEN}",
        "Add --wide to see NOTE and whole",
        "values.",
    ]
    assert lines([table], 45, wide=True) == [
        "KEY    seat/" + "x" * 30,
        f"TOKEN  {TOKEN}",
        "NOTE   note",
        "TERM   7",
    ]


COMMAND = "ticketing node replace --node node-2 --host a-long-name.example --form"


@pytest.mark.parametrize("width", [40, 80])
@pytest.mark.parametrize(
    "page",
    [
        [cmd.shell(COMMAND)],
        [f"If the host is gone for good, run `{COMMAND}`, and wait."],
        message(HINT + "if the host is gone for good, run: " + cmd.shell(COMMAND).unquoted, NO_SELECTION),
        message(HINT + cmd.shell(COMMAND).unquoted, NO_SELECTION),
    ],
)
def test_a_command_is_never_broken(page, width):
    assert any(COMMAND in line for line in lines(page, width))


def test_a_path_is_not_broken_and_gets_no_full_stop():
    path = "/srv/" + "directory/" * 9 + "client.toml"
    assert lines([sentence(f"the file is {path}")]) == ["The file is", path]
    assert sentence("node-1 is down") == "node-1 is down."


def test_markup_in_a_key_stays_text():
    (line,) = Layout(80, UNICODE).lines([Cell("[red]a[/]  `b` :smile:")])
    assert plain(line) == "[red]a[/]  `b` :smile:"
    assert {cell.tone for cell in line} == {Tone.PLAIN}
