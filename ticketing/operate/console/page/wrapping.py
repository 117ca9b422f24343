"""Break text into lines at its spaces. What people copy stays whole, even if it is longer than a line."""

import re
from collections.abc import Iterable, Iterator
from typing import NamedTuple

from ticketing.operate.console.text import Cell, Tone, chop, width_of

_IN_BACKTICKS = re.compile(r"(`[^`]+`)")
_SPACES_OR_WORD = re.compile(" +|[^ ]+")


class Piece(NamedTuple):
    """A run of spaces, or a word or a part of one that has one tone."""

    cell: Cell
    copied: bool = False
    """People copy it, so no line break may fall inside its word."""


def prose_pieces(text: str) -> Iterator[Piece]:
    """Split the product's own prose. Code in backticks and paths are marked as copied."""
    for index, part in enumerate(_IN_BACKTICKS.split(text)):
        if index % 2:
            yield Piece(Cell(part, Tone.NAME), copied=True)
        else:
            yield from (Piece(Cell(each), copied="/" in each[:2]) for each in _SPACES_OR_WORD.findall(part))


def value_pieces(cells: Iterable[Cell]) -> Iterator[Piece]:
    """Split values, such as keys and notes. Others chose them, so a backtick or a slash in them means nothing."""
    return (Piece(Cell(each, cell.tone)) for cell in cells for each in _SPACES_OR_WORD.findall(cell.text))


def wrap_pieces(pieces: Iterable[Piece], width: int) -> list[list[Cell]]:
    """Fill lines of `width` cells. A word that is longer than a line is chopped, unless it is copied."""
    width = max(2, width)
    lines: list[list[Cell]] = [[]]
    used = 0
    for spaces, word in _words(pieces):
        length = sum(width_of(piece.cell.text) for piece in word)
        if used and used + len(spaces) + length > width:
            lines.append([])
            used = 0
        elif used:
            lines[-1].append(Cell(spaces))
            used += len(spaces)
        if length <= width or any(piece.copied for piece in word):
            lines[-1] += (piece.cell for piece in word)
            used += length
            continue
        for cell, _ in word:
            for text in chop(cell.text, width):
                if used and used + width_of(text) > width:
                    lines.append([])
                    used = 0
                lines[-1].append(Cell(text, cell.tone))
                used += width_of(text)
    return lines


def _words(pieces: Iterable[Piece]) -> Iterator[tuple[str, list[Piece]]]:
    """Yield the spaces before each word, and its pieces."""
    spaces = ""
    word: list[Piece] = []
    for piece in pieces:
        if piece.cell.text.startswith(" "):
            if word:
                yield spaces, word
            spaces, word = piece.cell.text, []
        else:
            word.append(piece)
    if word:
        yield spaces, word
