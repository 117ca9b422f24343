"""Log formats, rate limits, escaping and the bounded queue."""

import io
import json
import os
import threading
from collections.abc import Callable

import pytest

from ticketing.server.shell.log import BURST, Log


class Terminal(io.StringIO):
    def isatty(self) -> bool:
        return True


def written(log: Log, stream: io.StringIO) -> list[str]:
    log.close()
    return stream.getvalue().splitlines()


def log_to(stream: io.StringIO, clock_s: Callable[[], float] = lambda: 0.0, level: str = "info") -> Log:
    return Log(stream, level=level, place="node-1", clock_s=clock_s)


def test_terminal_gets_text_and_a_pipe_gets_json(monkeypatch) -> None:
    monkeypatch.setattr("time.time", lambda: 1.5)
    monkeypatch.setattr("time.time_ns", lambda: 1_500_000_000)
    terminal, pipe = Terminal(), io.StringIO()
    for stream in (terminal, pipe):
        log = log_to(stream)
        log("warning", "bad frame", remote="10.0.0.1:5", reason="too long a key")
        log.close()
    assert terminal.getvalue() == (
        "1970-01-01T00:00:01.500Z warning The client at 10.0.0.1:5 sent an invalid request. (reason: too long a key)\n"
    )
    assert json.loads(pipe.getvalue()) == {
        "time": "1970-01-01T00:00:01.500Z",
        "level": "warning",
        "place": "node-1",
        "event": "bad frame",
        "remote": "10.0.0.1:5",
        "reason": "too long a key",
    }


def test_json_uses_strings_for_large_integers_and_unknown_types() -> None:
    stream = io.StringIO()
    log = log_to(stream)
    log("info", "x", token=2**60, small=7, places=("a", 2**60), error=ValueError("no"), nothing=None)
    fields = json.loads(written(log, stream)[0])
    assert fields["token"] == str(2**60)
    assert fields["small"] == 7
    assert fields["places"] == ["a", str(2**60)]
    assert fields["error"] == "no"
    assert fields["nothing"] is None


def test_field_does_not_overwrite_the_logging_node() -> None:
    pipe = io.StringIO()
    log = log_to(pipe)
    log("warning", "peer link refused", place="node-2")
    log("info", "ready", place="node-1")
    first, second = (json.loads(line) for line in written(log, pipe))
    assert (first["place"], first["of_place"]) == ("node-1", "node-2")
    assert (second["place"], "of_place" in second) == ("node-1", False)


def test_control_characters_are_escaped() -> None:
    stream = Terminal()
    log = log_to(stream)
    log("info", "hello", name='x\n1970 audit forged \x1b[2J"')
    lines = written(log, stream)
    assert len(lines) == 1
    assert "\x1b" not in lines[0]


def test_json_escapes_every_unprintable_character_and_keeps_the_value():
    stream, key = io.StringIO(), "좌석\x7f\x9b\u202e\U000e0001"
    log = Log(stream, form="json")
    log("info", "lease expired", key=key)
    log.close()
    line = stream.getvalue().rstrip("\n")
    assert (line.isprintable(), "좌석" in line, json.loads(line)["key"]) == (True, True, key)


def test_rate_limit_is_per_event_and_counts_suppressed_lines() -> None:
    stream = io.StringIO()
    now = [0.0]
    log = log_to(stream, lambda: now[0])
    for _ in range(BURST + 500):
        log("warning", "flood")
    log("warning", "other")
    now[0] = 1.0
    log("warning", "flood")
    lines = [json.loads(line) for line in written(log, stream)]
    assert [line["event"] for line in lines] == ["flood"] * BURST + ["other", "flood"]
    assert lines[-1]["held_back"] == 500


def test_audit_lines_and_errors_bypass_the_rate_limit() -> None:
    stream = io.StringIO()
    log = log_to(stream)
    for number in range(BURST * 3):
        log("audit", "transfer", number=number)
        log("error", "fault", number=number)
    assert len(written(log, stream)) == BURST * 6


def test_level_filter_keeps_audit_lines() -> None:
    stream = io.StringIO()
    log = log_to(stream, level="error")
    for level in ("debug", "info", "warning", "error", "audit"):
        log(level, level)
    assert [json.loads(line)["level"] for line in written(log, stream)] == ["error", "audit"]


def test_message_replaces_the_event_in_text_only():
    terminal, pipe = Terminal(), io.StringIO()
    for stream in (terminal, pipe):
        log = log_to(stream)
        log("info", "ready", message="Listening, 0 % serving.", pid=7)
        log.close()
    assert terminal.getvalue().endswith(" info    Listening, 0 % serving. (pid: 7)\n")
    line = json.loads(pipe.getvalue())
    assert (line["event"], line["message"]) == ("ready", "Listening, 0 % serving.")


def test_logging_continues_after_a_write_error():
    class Flaky(io.StringIO):
        def write(self, text):
            if "first" in text:
                raise BrokenPipeError
            return super().write(text)

    stream = Flaky()
    log = log_to(stream)
    log("info", "first")
    log("info", "second")
    assert [json.loads(line)["event"] for line in written(log, stream)] == ["second"]


@pytest.mark.costly
def test_blocked_stream_drops_and_counts_lines_without_blocking_the_caller(monkeypatch):
    monkeypatch.setattr("ticketing.server.shell.log.BACKLOG_MAX", 5)
    unblocked = threading.Event()

    class Blocked(io.StringIO):
        def write(self, text):
            unblocked.wait(30)
            return super().write(text)

    stream = Blocked()
    log = log_to(stream)
    for _ in range(50):
        log("error", "flood")
    log.flush()
    assert stream.getvalue() == ""
    unblocked.set()
    log.flush()
    log("info", "after")
    lines = [json.loads(line) for line in written(log, stream)]
    assert len(lines) <= 7
    assert len(lines) + sum(line.get("dropped_lines", 0) for line in lines) == 51


def test_only_the_journal_gets_priorities(tmp_path, monkeypatch) -> None:
    with (tmp_path / "journal").open("w") as journal, (tmp_path / "file").open("w") as file:
        found = os.fstat(journal.fileno())
        monkeypatch.setenv("JOURNAL_STREAM", f"{found.st_dev}:{found.st_ino}")
        for stream in (journal, file):
            log = Log(stream, level="debug")
            for level in ("error", "warning", "audit", "info", "debug"):
                log(level, "event")
            log.close()
    marked, plain = ((tmp_path / name).read_text().splitlines() for name in ("journal", "file"))
    assert [line[:4] for line in marked] == ["<3>{", "<4>{", "<5>{", "<6>{", "<7>{"]
    assert [line[0] for line in plain] == ["{"] * 5
