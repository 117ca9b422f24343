"""Column widths and panel heights."""

import itertools
import re

import pytest

from ticketing.operate.console.text import ASCII, UNICODE, Cell, plain
from ticketing.tui.render.columns import Column, column_widths, header_line, row_line
from ticketing.tui.render.layout import HEIGHT_MIN, WIDTH_MIN, border_lines, panel_heights
from ticketing.tui.render.locks import (
    CLIENT_COLUMNS,
    LOCK_COLUMNS,
    PERMIT_COLUMNS,
    WAITER_COLUMNS,
    hot_header,
    lock_columns,
    lock_header,
)
from ticketing.tui.render.nodes import NODE_COLUMNS, node_header
from ticketing.tui.state import DashboardState


@pytest.mark.parametrize("columns", [LOCK_COLUMNS, WAITER_COLUMNS, tuple(NODE_COLUMNS.values())])
def test_table_fits_any_width_and_is_complete_when_wide(columns):
    for width in range(200):
        assert len(plain(row_line(columns, [Cell("x" * 200)] * len(columns), width, UNICODE))) <= width
    assert tuple(column_widths(columns, 140)) == columns


def test_narrow_table_keeps_the_essential_columns():
    assert [column.title for column in column_widths(LOCK_COLUMNS, WIDTH_MIN)] == [
        "KEY",
        "HELD",
        "LEFT",
        "WAITERS",
    ]


def test_two_spaces_separate_the_titles_on_a_terminal():
    state, titles = DashboardState(), set()
    for width in range(60, 160):
        headers = [header(state, width) for header in (lock_header, node_header, hot_header)]
        headers += [
            header_line(each, width, UNICODE) for each in (WAITER_COLUMNS, PERMIT_COLUMNS, CLIENT_COLUMNS)
        ]
        titles.update(title for header in headers for title in re.split(" {2,}", plain(header).strip()))
    assert {title for title in titles if " " in title} == {
        "MAX WAIT",
        "CLOCK ms",
        "PER S",
        "TIMEOUT IN",
        "TOKEN NAME",
    }


@pytest.mark.parametrize(("width", "key", "holder"), [(78, 8, 28), (138, 40, 45)])
def test_minor_columns_give_way_to_whole_keys_and_holders(width, key, holder):
    columns = lock_columns(DashboardState(key_width=key, holder_width=holder), width)
    widths = {column.title: cells for column, cells in column_widths(columns, width).items()}
    assert widths["KEY"] >= key
    assert widths["HOLDER"] >= holder
    assert "FROM" not in widths


def test_arrow_marks_the_sorted_column():
    columns = (Column("AAA", 5), Column("BBB", 5))
    assert plain(header_line(columns, 11, UNICODE, "BBB")) == "AAA   BBB▼"
    assert plain(header_line(columns, 11, ASCII, "AAA", rising=True)) == "AAA^  BBB"


def test_spare_width_goes_to_growing_columns_up_to_their_maximum():
    columns = (Column("A", 5, grow=1), Column("B", 5, grow=1, max_width=7), Column("C", 5))
    assert list(column_widths(columns, 37).values()) == [23, 7, 5]


def test_panels_fit_and_the_first_problem_then_three_locks_have_priority():
    for height, nodes, first in itertools.product(range(HEIGHT_MIN, 100), (1, 3, 5), (0, 1, 12)):
        heights = panel_heights(height, nodes, [first] * 3)
        assert sum(heights.values()) <= height - 3
        assert heights["problems"] >= min(first, height - 3)
        assert first or heights["locks"] - border_lines(height) - 1 >= 3
