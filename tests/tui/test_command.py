"""`ticketing top` as a command, without a cluster."""

import io
import socket
import subprocess
import sys
from pathlib import Path

import pytest

from ticketing.cli.main import main
from ticketing.operate.console.terminal import can_draw, glyphs_for
from ticketing.operate.console.text import ASCII, UNICODE, Glyphs

ADMIN = """
token = "x"
tls = "off"

[[nodes]]
name = "node-1"
admin = "127.0.0.1:{port}"
"""


@pytest.fixture
def admin_file(tmp_path: Path):
    """An admin.toml that names a port on which nothing listens."""
    with socket.socket() as reserved:
        reserved.bind(("127.0.0.1", 0))
        file = tmp_path / "admin.toml"
        file.write_text(ADMIN.format(port=reserved.getsockname()[1]))
        file.chmod(0o600)
        yield str(file)


@pytest.mark.parametrize(
    ("words", "expected"),
    [
        (["--interval", "0"], "--interval"),
        (["--interval", "nan"], "--interval"),
        (["--interval", "soon"], "--interval"),
        (["--sort", "name"], "--sort"),
        (["--rows", "0"], "--rows"),
        (["-o", "xml"], "--output"),
        ([], "--once"),
    ],
)
def test_usage_errors(
    words: list[str], expected: str, admin_file: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main(["top", *words, "--admin-config", admin_file]) == 2
    output = capsys.readouterr()
    assert expected in output.err
    assert output.out == ""


def test_frame_is_printed_when_no_node_responds(admin_file: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["top", "--once", "--admin-config", admin_file]) == 7
    output = capsys.readouterr()
    assert "NO RESPONSE" in output.out
    assert "connection refused" in output.out
    assert main(["top", "-o", "json", "--admin-config", admin_file]) == 7
    assert '"served": false' in capsys.readouterr().out


@pytest.mark.parametrize(
    ("encoding", "term", "forced", "glyphs"),
    [
        ("utf-8", "xterm", False, UNICODE),
        ("UTF8", "tmux-256color", False, UNICODE),
        ("utf-8", "xterm", True, ASCII),
        ("utf-8", "linux", False, ASCII),
        ("ascii", "xterm", False, ASCII),
        ("iso8859-1", "xterm", False, ASCII),
        (None, "xterm", False, ASCII),
    ],
)
def test_glyph_selection(encoding: str | None, term: str, forced: bool, glyphs: Glyphs) -> None:
    assert glyphs_for(encoding, {"TERM": term}, ascii_only=forced) is glyphs


def test_drawing_needs_a_terminal() -> None:
    class Terminal(io.StringIO):
        def isatty(self) -> bool:
            return True

    terminal = Terminal()
    assert can_draw((terminal, terminal), {"TERM": "xterm"})
    assert not can_draw((terminal, io.StringIO()), {"TERM": "xterm"})
    assert not can_draw((terminal, None), {"TERM": "xterm"})
    assert not can_draw((terminal,), {"TERM": "dumb"})
    assert not can_draw((terminal,), {})


@pytest.mark.parametrize(
    "code",
    [
        (
            "import ticketing.cli.app, ticketing.cli.commands.status, "
            "ticketing.cli.commands.dev, ticketing.cli.commands.top"
        ),
        "import ticketing.tui.once, ticketing.tui.json_output, ticketing.tui.render.frame",
    ],
)
def test_only_the_live_dashboard_loads_textual(code: str) -> None:
    check = f"{code}; import sys; sys.exit('textual' in sys.modules)"
    assert subprocess.run([sys.executable, "-c", check], check=False, timeout=30).returncode == 0


def test_dev_top_needs_a_terminal():
    assert main(["dev", "--top"]) == 2
    assert main(["dev", "--top", "-o", "json"]) == 2
