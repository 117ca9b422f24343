import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from ticketing.operate.console.text import ASCII, UNICODE, Cell, Glyphs, fit, fit_line, plain, width_of, wrap

KEYS = st.text(st.characters(codec="utf-8"), max_size=40)
GLYPHS = st.sampled_from((UNICODE, ASCII))


@pytest.mark.parametrize(
    ("text", "shown"),
    [
        ("stock/42", "stock/42"),
        ("[red]x[/]", "[red]x[/]"),
        ("a\\b", "a\\\\b"),
        ("a\nb\tc\x1b[2J", "a\\x0ab\\x09c\\x1b[2J"),
        ("\u202ekcolb", "\\u202ekcolb"),
        ("a\u200bb", "a\\u200bb"),
        ("\u0301x", "\\u0301x"),
        ("e\u0301", "e\u0301"),
        ("좌석", "좌석"),
        ("שלום", "\u200eשלום\u200e"),  # noqa: RUF001
        ("", "-"),
    ],
)
def test_control_and_invisible_characters_are_escaped(text: str, shown: str) -> None:
    assert UNICODE.safe(text) == shown


def test_ascii_mode_escapes_other_characters() -> None:
    assert ASCII.safe("좌/é") == "\\uc88c/\\xe9"


@pytest.mark.parametrize(
    ("text", "width", "fitted"),
    [
        ("abc", 5, "abc  "),
        ("abc", 3, "abc"),
        ("abcdef", 4, "abc…"),
        ("abcdef", 1, "…"),
        ("abcdef", 0, ""),
        ("좌석", 4, "좌석"),
        ("좌석표", 5, "좌석…"),
        ("좌석표", 4, "좌… "),
        ("e\u0301a\u0301o\u0301", 2, "e\u0301…"),
    ],
)
def test_text_is_cut_and_padded_by_cells(text: str, width: int, fitted: str) -> None:
    assert fit(text, width, UNICODE) == fitted


def test_right_alignment() -> None:
    assert fit("42", 5, UNICODE, right=True) == "   42"


def test_cutting_the_middle_keeps_the_end() -> None:
    assert fit("event/2026/seat/A-12", 12, UNICODE, middle=True) == "event/…/A-12"
    assert fit("event/2026/seat/A-12", 12, ASCII, middle=True) == "event/~/A-12"


@settings(derandomize=True, deadline=None, max_examples=150)
@given(KEYS, st.integers(0, 30), GLYPHS, st.booleans(), st.booleans())
def test_any_text_fits_exactly(text: str, width: int, glyphs: Glyphs, right: bool, middle: bool) -> None:
    shown = glyphs.safe(text)
    assert width_of(fit(shown, width, glyphs, right=right, middle=middle)) == width
    assert shown.isprintable() or "\u200e" in shown


@settings(derandomize=True, deadline=None, max_examples=60)
@given(st.lists(KEYS, max_size=5), st.integers(0, 40), GLYPHS)
def test_any_line_fits_exactly(texts: list[str], width: int, glyphs: Glyphs) -> None:
    line = [Cell(glyphs.safe(text)) for text in texts]
    assert sum(width_of(cell.text) for cell in fit_line(line, width, glyphs)) == width


def test_plain_strips_trailing_spaces() -> None:
    assert plain([Cell("a "), Cell("b"), Cell("   ")]) == "a b"


@settings(derandomize=True, deadline=None, max_examples=100)
@given(st.text("ab `좌", max_size=80), st.integers(4, 30))
def test_wrapping_loses_nothing(text, width):
    lines = [plain(line) for line in wrap(Cell(text), width, Cell("! "))]
    assert all(width_of(line) <= width for line in lines)
    assert "".join(line[2:] for line in lines).replace(" ", "") == text.replace(" ", "")
