"""Usage errors, output failures and imports of the `ticketing` command."""

import json
import os
import subprocess
import sys
import time
from pathlib import Path

import pytest

SECRET = "a-secret-that-nobody-may-see"
pytestmark = pytest.mark.usefixtures("isolated")


@pytest.mark.parametrize(
    ("words", "message", "hint"),
    [
        (["acquire"], "the key is missing", "--key"),
        (["acquire", "k", "cmd", "--wait", "9"], "unexpected extra argument", "-- CMD"),
        (["acquire", "a", "b"], "unexpected extra argument", "`ticketing run KEY... -- CMD`"),
        (["acquire", "--quiet", "k"], "no such option", "only `ticketing run` has --quiet"),
        (["acquire", "k", "--max-time=2"], "--max-time needs --extend", "add --extend"),
        (["acquire", "k", "--max-time=2", "--", "x"], "cannot be combined with a command", "`ticketing run`"),
        (["acquire", "k", "--extend", "--max-time=2", "--", "x"], "cannot be combined", "`ticketing run`"),
        (["acquire", "k", "--extend", "--max-time=0"], "--max-time must be from 1", ""),
        (["acquire", "k", "--extend", "--max-time=1h", "--grace=1"], "--grace needs a command", ""),
        (["acquire", "k", "--extend", "--max-time=1h", "--wait=9000h"], "from 0 to 31536000", ""),
        (["acquire", "k", "--wait", "1h"], "--wait", "`ticketing run` and `ticketing acquire KEY --extend"),
        (["acquire", "k", "--lease", "1h"], "--lease", "`ticketing acquire KEY --extend --max-time 2h`"),
        (["acquire", "k", "--limit", "0"], "--limit must be a whole number from 1", ""),
        (["acquire", "k", "--limit", "2", "--shared"], "cannot be combined with --limit", ""),
        (["acquire", "k", "--pool", "--shared"], "cannot be combined with --pool", ""),
        (["acquire", "k", "--pool", "--limit=2"], "--pool cannot be combined with --limit", "remove --limit"),
        (["run", "a", "b", "--pool", "--", "x"], "--pool needs exactly one key", ""),
        (["run", "k", "k", "--pool", "--", "x"], "k is given 2 times", "--weight N"),
        (["run", "k", "--pool", "--once=30", "--", "x"], "cannot be combined with --pool", "remove --pool"),
        (["acquire", "k", "--allow-other-limits"], "needs --limit", ""),
        (["acquire", "k", "--weight", "2"], "--weight needs --limit", ""),
        (["acquire", "k", "--limit=8", "--weight=0"], "--weight must be a whole number from 1 to 8", ""),
        (
            ["run", "k", "--limit=8", "--weight=9", "--", "x"],
            "--weight must be a whole number from 1 to 8",
            "",
        ),
        (["run", "k", "k", "k", "--limit=8", "--", "x"], "k is given 3 times", "--weight N"),
        (["run", "k", "--key=k", "--limit=8", "--", "x"], "k is given 2 times", "--weight N"),
        (["acquire", "k", "k", "--limit=8"], "unexpected extra argument", "--weight N"),
        (["acquire", "k", "--slots-file=slot"], "--slots-file needs --limit", ""),
        (["acquire", "k", "--limit=2", "--slots-file=slot", "--", "x"], "with a command", "TICKETING_SLOTS"),
        (
            ["acquire", "k", "--limit=2", "--slots-file=absent/slot"],
            "cannot write --slots-file absent/",
            "exists",
        ),
        (["acquire", "k", "--note", "n" * 257], "invalid --note", ""),
        (["status"], "no cluster is configured", "`ticketing init` or `ticketing dev`"),
        (["acquire", "k", "--"], "command to run is missing", ""),
        (["acquire", "k", "--", ""], "command to run is missing", ""),
        (["acquire", "--", "k"], "the key is missing", "--key"),
        (["acquire", "-k"], "no such option", "ticketing acquire --help"),
        (["acquire", "k", "--key", "-k"], "given twice", ""),
        (["acquire", "a b"], "'a b'", "1 to 128 bytes"),
        (["acquire", "k" * 129], "129 bytes", ""),
        (["acquire", "a\nb\x1b"], "'a\\", ""),
        (["release", "a b", "7"], "'a b'", ""),
        (["locks", "show", "a b"], "'a b'", ""),
        (["acquire", "k", "--lease", "5m"], "--lease", "`ticketing run` extends"),
        (["acquire", "k", "--lease", "long"], "--lease", "30s"),
        (["completion", "csh"], "'csh'", ""),
        (["acquire", ""], "empty", ""),
        (["acquire", "k", "--wait", "-1"], "--wait must be from 0 to 255 seconds, not '-1'", ""),
        (["acquire", "k", "--wait", "256"], "--wait must be from 0 to 255", ""),
        (["acquire", "k", "--wait", "255.1"], "--wait must be from 0 to 255", ""),
        (["acquire", "k", "--wait", "abc"], "--wait must be from 0 to 255", ""),
        (["acquire", "k", "--wait", "nan"], "--wait must be from 0 to 255", ""),
        (["acquire", "k", "--lease", "0"], "--lease must be from 1 to 250", ""),
        (["acquire", "k", "--lease", "251"], "--lease must be from 1 to 250", ""),
        (["acquire", "k", "--lease", "inf"], "--lease must be from 1 to 250", ""),
        (["acquire", "k", "--budget", "251"], "--budget must be", ""),
        (["acquire", "k", "--lease", "10", "--budget", "11"], "--budget", ""),
        (["acquire", "k", "--extend"], "--extend needs a command or --max-time", "-- CMD"),
        (["acquire", "k", "--extend", "--wait", "1h"], "--extend needs a command or --max-time", "2h"),
        (["acquire", "k", "--grace", "1"], "--grace needs a command", ""),
        (["acquire", "k", "--fail-code", "9"], "--fail-code needs a command", ""),
        (
            ["acquire", "k", "--lease", "10", "--grace", "8", "--budget", "2", "--", "x"],
            "--grace",
            "",
        ),
        (["acquire", "k", "--on-lease-end", "stop", "--", "x"], "must be kill or warn", ""),
        (["acquire", "k", "--fail-code", "256", "--", "x"], "--fail-code must be a whole number from 0", ""),
        (["acquire", "k", "-o", "xml"], "--output", ""),
        (["acquire", "k"], "no cluster ", "ticketing init"),
        (["run", "k"], "command to run is missing", "-- CMD"),
        (["run", "k", "true"], "command to run is missing", "-- CMD"),
        (["run", "--", "x"], "key is missing", ""),
        (["run", "k", "a b", "--", "x"], "'a b'", ""),
        (["run", *"abcdefghijklmnopq", "--", "x"], "16", ""),
        (["run", "a", "b", "--limit", "2", "--", "x"], "--limit", ""),
        (["run", "k", "--limit", "0", "--", "x"], "--limit", ""),
        (["run", "k", "--limit", "10001", "--", "x"], "--limit", ""),
        (["run", "k", "--max-time", "soon", "--", "x"], "--max-time", "2m"),
        (["run", "k", "--hold-at-least", "-1", "--", "x"], "--hold-at-least", ""),
        (["node", "stop", "1", "--node", "2"], "twice", ""),
        (["node", "start", "1", "--all"], "--all", ""),
        (["node", "start", "--wait", "3"], "--detach", ""),
        (["release", "k"], "expected a key", ""),
        (["release", "k", "1", "2"], "expected a key", ""),
        (["release", "k", "0x12"], "TOKEN must be a whole number", ""),
        (["release", "k", "0"], "TOKEN must be a whole number", ""),
        (["release", "k", "9" * 30], "TOKEN must be a whole number", ""),
        (["status"], "no cluster ", "--admin-config"),
        (["status", "--", "x"], "unexpected extra argument", ""),
        (["node", "start"], "no node ", "ticketing init"),
        (["init", "--nodes", "4"], "--nodes", ""),
        (["init", "--nodes", "many"], "--nodes must be a whole number", ""),
        (["dev", "--nodes", "2"], "--nodes", ""),
        (["frobnicate"], "no such command 'frobnicate'", "ticketing --help"),
        (["aquire", "k"], "no such command 'aquire'. Did you mean 'acquire'?", "ticketing --help"),
        (["start"], "Did you mean 'node start'?", ""),
        (["unlock", "k"], "Did you mean 'release'?", ""),
        (["--frobnicate"], "no such option", ""),
    ],
)
def test_usage_errors_name_the_problem(run_cli, words: list[str], message: str, hint: str) -> None:
    code, out, err = run_cli(*words)
    assert (code, out) == (2, "")
    lines = err.splitlines()
    assert lines[0].startswith("error: ")
    assert message in lines[0]
    assert hint in "".join(line for line in lines if line.startswith("hint: "))
    assert "Traceback" not in err
    code, out, err = (
        run_cli(words[0], "--json", *words[1:]) if words[0] != "node" else run_cli(*words, "--json")
    )
    failure = json.loads(out)["error"]
    assert (code, failure["code"], failure["exit_code"]) == (2, "usage", 2)
    assert failure["message"] in err


def test_missing_command_shows_help_and_exits_2(
    run_cli,
) -> None:
    code, out, err = run_cli()
    assert (code, out) == (2, "")
    assert err.startswith("Usage: ticketing")


@pytest.mark.parametrize("line", ["help node stop", "node help stop", "help node stop --all --yes --reason"])
def test_help_as_a_word_shows_help_and_runs_nothing(run_cli, line):
    code, out, _ = run_cli(*line.split())
    assert code == 0
    assert out.startswith("Usage: ticketing node stop")


@pytest.mark.parametrize("command", ["init", "form"])
@pytest.mark.parametrize(("days_ahead", "warned"), [(59, False), (61, True)])
def test_a_first_token_far_ahead_of_the_clock_gets_a_warning(run_cli, command, days_ahead, warned):
    _, _, err = run_cli(command, "--first-token", str(int(time.time() + days_ahead * 86_400) << 20))
    assert ("may refuse a first token" in err) == warned


def test_messages_contain_no_token(run_cli, monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setenv("TICKETING_TOKEN", SECRET)
    (tmp_path / "client.toml").write_text(f'addrs = []\ntoken = "{SECRET}"\n')
    (tmp_path / "client.toml").chmod(0o600)
    for words in (["acquire", "k"], ["--debug", "acquire", "k"], ["config", "show"]):
        code, out, err = run_cli(*words)
        assert code == 2
        assert SECRET not in out + err


def test_debug_shows_a_traceback(run_cli) -> None:
    code, _, err = run_cli("acquire", "k", "--debug")
    assert code == 2
    assert err.startswith("Traceback")


def test_unexpected_error_hides_its_text(run_cli, monkeypatch: pytest.MonkeyPatch) -> None:
    def broken(*_: object, **__: object) -> None:
        raise RuntimeError(SECRET)

    monkeypatch.setattr("ticketing.cli.locking.acquire.parse_key", broken)
    code, _, err = run_cli("acquire")
    assert code == 1
    assert err == "error: unexpected RuntimeError\nhint: --debug shows a traceback\n"


def test_version(run_cli) -> None:
    code, out, _ = run_cli("--version")
    assert code == 0
    assert out.startswith("ticketing ")


def ticketing(*words: str, stdout: int, **more: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [sys.executable, "-m", "ticketing", *words],
        stdin=subprocess.DEVNULL,
        stdout=stdout,
        stderr=subprocess.PIPE,
        text=True,
        timeout=20,
        check=False,
        env={**os.environ, **more},
    )


@pytest.mark.costly
@pytest.mark.parametrize(
    "words",
    [["acquire", "--help"], ["config", "show", "--addr", "a:1"], ["completion", "bash"]],
    ids=["help", "table", "text"],
)
def test_closed_pipe_exits_quietly(words: list[str]) -> None:
    read, write = os.pipe()
    os.close(read)
    done = ticketing(*words, stdout=write)
    os.close(write)
    assert (done.returncode, done.stderr) == (141, "")


@pytest.mark.costly(quick=1)
@pytest.mark.skipif(not Path("/dev/full").exists(), reason="this system has no /dev/full")
@pytest.mark.parametrize("words", [["config", "show", "--addr", "a:1"], ["acquire", "--help"]], ids=" ".join)
def test_full_disk_is_an_error(words: list[str]) -> None:
    full = os.open("/dev/full", os.O_WRONLY)
    done = ticketing(*words, stdout=full)
    os.close(full)
    assert done.returncode == 1
    assert done.stderr.startswith("error: cannot write the result: no space left")
    assert "Traceback" not in done.stderr


def test_a_message_that_cannot_be_written_keeps_the_exit_code() -> None:
    read, write = os.pipe()
    os.close(read)
    code = subprocess.call([sys.executable, "-m", "ticketing", "status", "--interval", "0"], stderr=write)
    os.close(write)
    assert code == 2


def test_ascii_locale_does_not_crash() -> None:
    done = ticketing(
        "config",
        "show",
        "--addr",
        "a:1",
        "--tls",
        "/pfad/für/ä.pem",
        stdout=subprocess.PIPE,
        LC_ALL="C",
        PYTHONUTF8="0",
    )
    assert done.returncode == 2
    assert "Traceback" not in done.stderr


FORBIDDEN = (
    "textual",
    "aiohttp",
    "cryptography",
    "uvloop",
    "rich",
    "ticketing.server.run",
    "ticketing.server.node.node",
)


QUICK = (
    "shutil",
    "typer",
    "pydantic",
    "msgspec",
    "http.client",
    "json",
    "ticketing.cli.app",
    "ticketing.server.node",
)
"""Modules that take longer to import than a lock takes to acquire."""


@pytest.mark.costly
@pytest.mark.parametrize(
    ("command", "code", "forbidden"),
    [
        ("acquire k --wait 0 --addr 127.0.0.1:1", 7, (*FORBIDDEN, *QUICK, "ticketing.cli.locking.keeper")),
        ("run k --wait 0 --addr 127.0.0.1:1 -- true", 7, FORBIDDEN + QUICK),
        ("release k 1 --addr 127.0.0.1:1", 7, FORBIDDEN + QUICK),
        ("status", 0, (*FORBIDDEN, "pydantic", "statistics", "ticketing.client")),
        ("token list --dir empty", 2, (*FORBIDDEN, "ticketing.client")),
        ("--help", 0, (*FORBIDDEN, "pydantic", "asyncio", "ticketing.cli.commands")),
        ("locks list", 0, (*FORBIDDEN, "pydantic")),
        ("node start --config empty", 2, ("typer", "pydantic", "rich")),
    ],
)
def test_quick_commands_import_nothing_heavy(command, code, forbidden, fake_admin):
    """The exit code shows that the command itself ran, and did not stop at its arguments."""
    fake_admin.on("GET", "/v1/locks", {"locks": []})
    Path("empty").touch()
    program = (
        "import sys; from ticketing.cli.main import main; code = main(sys.argv[1:]);"
        f"print(code, [name for name in {forbidden} if name in sys.modules])"
    )
    done = subprocess.run(
        [sys.executable, "-c", program, *command.split()],
        capture_output=True,
        text=True,
        timeout=20,
        check=False,
    )
    assert done.stdout.splitlines()[-1:] == [f"{code} []"], done.stderr


def test_windows_is_told_what_is_supported(run_cli, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(sys, "platform", "win32")
        code, out, err = run_cli("acquire", "k")
    assert (code, out, "Linux or macOS" in err, "WSL" in err) == (2, "", True, True)
