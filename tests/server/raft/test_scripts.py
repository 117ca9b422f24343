"""Runs every script in scripts/ and compares the result with its recorded transcript."""

import os
from pathlib import Path

import pytest

from tests.server.raft.script_runner import play

FOLDER = Path(__file__).parent / "scripts"
SCRIPTS = sorted(FOLDER.glob("*.txt"))
REWRITE = os.environ.get("REWRITE_SCRIPTS") == "1"


@pytest.mark.parametrize("path", SCRIPTS, ids=lambda path: path.stem)
def test_transcript_matches(path: Path) -> None:
    text = path.read_text()
    played = play(text)
    if REWRITE:
        path.write_text(played)
    else:
        assert played == text, "review the difference, then accept it with REWRITE_SCRIPTS=1"


def test_there_are_scripts() -> None:
    assert len(SCRIPTS) > 20


def test_wrong_transcript_is_detected() -> None:
    text = "form 1\n    n1 is leader term=1 vote=- leader=- commit=1 last=1/1\n"
    assert play(text) != text
    assert play(play(text)) == play(text)


def test_invalid_script_is_refused() -> None:
    for line in ("dance n1", "deliver n1", "wait 5", "settings speed=1", "form 3 colour=red"):
        with pytest.raises(ValueError, match="line 1"):
            play(line)
