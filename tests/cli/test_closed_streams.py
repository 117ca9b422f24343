"""Commands started with closed standard streams (`2>&-`), as some supervisors and scripts do."""

import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.cli_process import TIMEOUT_S, Ticketing

pytestmark = pytest.mark.slow
LIST_OPEN_STREAMS = """
import os, sys
def is_open(number):
    try:
        os.fstat(number)
    except OSError:
        return False
    return True
seen = "".join(str(number) for number in range(3) if is_open(number))
with open(sys.argv[1], "w") as file:
    file.write(seen)
"""
"""A program that writes the numbers of its open standard streams to a file."""


def run(closed: str, *words: str, config: Path | str = "nowhere") -> tuple[int, str, str]:
    """Run a command with the shell redirections in `closed`."""
    done = subprocess.run(
        ["/bin/sh", "-c", f'exec "$@" {closed}', "sh", sys.executable, "-m", "ticketing", *words],
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=TIMEOUT_S,
        check=False,
        env=Ticketing(config).environment,
    )
    return done.returncode, done.stdout, done.stderr


@pytest.mark.parametrize("words", [["acquire", "k"], ["status"], ["frobnicate"]], ids=" ".join)
def test_messages_never_reach_standard_output(words: list[str]) -> None:
    code, out, err = run("", *words)
    assert (code, out) == (2, "")
    assert err
    assert run("2>&-", *words) == (2, "", "")


@pytest.mark.parametrize(
    "words",
    [
        ["config", "show", "--addr", "a:1"],
        ["--version"],
        ["completion", "bash"],
        ["--help"],
        ["acquire", "-h"],
    ],
)
def test_unwritable_result_is_an_error(words: list[str]) -> None:
    code, out, err = run(">&-", *words, config="")
    assert (code, out) == (1, "")
    assert err.startswith("error: cannot write the result: ")
    assert "Traceback" not in err
    assert run("<&- >&- 2>&-", *words, config="") == (1, "", "")
    assert run("<&- 2>&-", *words, config="")[0] == 0


@pytest.fixture
def served(standalone):
    return standalone.config


@pytest.mark.process
class TestLocks:
    def test_locks_work_without_standard_error(self, served: Path) -> None:
        code, out, err = run("2>&-", "acquire", "k", "--wait", "0", config=served)
        assert (code, err) == (0, "")
        assert run("2>&-", "release", "k", out.strip(), config=served) == (0, "released\n", "")
        assert run("2>&-", "release", "k", out.strip(), config=served) == (10, "", "")

    def test_lock_is_released_if_its_token_cannot_be_printed(self, served: Path) -> None:
        code, _, err = run(">&-", "acquire", "k", "--wait", "0", config=served)
        assert code == 1
        assert err.startswith("error: cannot write the result: ")
        assert run("", "acquire", "k", "--wait", "0", config=served)[0] == 0

    @pytest.mark.parametrize(
        ("closed", "still_open"), [("<&-", "12"), (">&-", "02"), ("2>&-", "01"), ("<&- >&- 2>&-", "")]
    )
    def test_child_finds_the_same_streams_closed(
        self, served: Path, tmp_path: Path, closed: str, still_open: str
    ) -> None:
        seen = tmp_path / "seen"
        words = (sys.executable, "-S", "-c", LIST_OPEN_STREAMS, str(seen))
        assert run(closed, "acquire", "own", "--", *words, config=served) == (0, "", "")
        assert seen.read_text() == still_open
