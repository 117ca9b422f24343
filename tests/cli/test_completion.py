"""Shell completion, through typer's protocol and in real shells."""

import os
import shutil
import subprocess
from unittest import mock

import pytest

from tests.support.fake_admin import error, lock
from tests.support.needs import missing
from tests.support.tmux import window
from ticketing.cli.app import SECTIONS
from ticketing.cli.main import main

PLAIN = ("stock/1", "stock/2", "event:7", "좌석:가-1", "सीट/1", "می\u200cرود", "mail:a@b.example")
QUOTED = ("tag:{a,b}#1[*]", "o'b;c|d&(e)>f")
REFUSED = ("a b", "$(x)", "`x`", "a\\;x", "!x", "~root", "-k", "--$(x)", "a\x1b[2J", "a\u202eb", "a\u3000b")


@pytest.fixture(autouse=True)
def _held_keys(fake_admin):
    keys = (*PLAIN, *QUOTED, *REFUSED)
    fake_admin.on("GET", "/v1/locks", {"locks": [lock(key) for key in keys], "next": None})
    fake_admin.on("GET", "/v1/locks/stock%2F1", {"lock": lock("stock/1", 77)})


@pytest.fixture
def complete(capsys):
    """Complete a line as the script for bash does."""

    def run(line):
        request = {"_TICKETING_LINE": f"ticketing {line}", "_TICKETING_WORD": line.rpartition(" ")[2]}
        with mock.patch.dict(os.environ, request, _TICKETING_COMPLETE="complete_bash"):
            assert main([]) == 0
        out, err = capsys.readouterr()
        assert not err
        return out.split()

    return run


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("", " ".join(name for section in SECTIONS.values() for name in section)),
        ("rel", "release"),
        ("node can", "can-stop"),
        ("node restart --ro", "--rolling"),
        ("node stop --node ", "node-1 node-2 node-3"),
        ("node transfer-leader --to node-2", "node-2"),
        ("node stop ", "node-1 node-2 node-3"),
        ("status -o j", "json"),
        ("acquire --le", "--lease"),
        ("acquire stock/", "stock/1 stock/2"),
        ("acquire --wait 3 stock/2", "stock/2"),
        ("acquire stock/1 ", ""),
        ("acquire k -- st", ""),
        ("release stock/1 ", "77"),
        ("release --key stock/1 ", "77"),
        ("release nothing ", ""),
        ("run ev", "event:7"),
        ("locks show ev", "event:7"),
        ("locks revoke stock/1 ", "77"),
        ("locks list --sort a", "age"),
        ("token add --kind ", "client peer admin"),
        ("node replace --node node-3", "node-3"),
        ("completion z", "zsh"),
    ],
)
def test_candidates(complete, line, expected):
    assert complete(line) == expected.split()


@pytest.mark.parametrize("protocol", ["complete_bash", "complete_zsh"])
def test_a_script_that_would_not_quote_a_key_gets_none(capsys, protocol):
    request = {
        "COMP_WORDS": "ticketing acquire ",
        "COMP_CWORD": "2",
        "_TYPER_COMPLETE_ARGS": "ticketing acquire ",
    }
    with mock.patch.dict(os.environ, request, _TICKETING_COMPLETE=protocol):
        assert main([]) == 1
    assert capsys.readouterr().out == ""


@pytest.mark.parametrize(
    ("line", "replaced", "expected"),
    [
        ("acquire ", "", [*PLAIN, r"tag:\{a,b\}\#1\[\*\]", r"o\'b\;c\|d\&\(e\)\>f"]),
        ("acquire '", "", [*PLAIN, QUOTED[0]]),
        ("acquire event:", "", ["7"]),
        ("acquire event:", "event:", ["event:7"]),
        ("acquire --key=event:", "", ["7"]),
        ("acquire --note 'a b' 좌석:가", "가", ["가-1"]),
        ("release 'stock/1' ", "", ["77"]),
    ],
)
def test_bash_gets_the_quoted_end_of_each_word(capsys, line, replaced, expected):
    request = {"_TICKETING_LINE": f"ticketing {line}", "_TICKETING_WORD": replaced}
    with mock.patch.dict(os.environ, request, _TICKETING_COMPLETE="complete_bash"):
        assert main([]) == 0
    assert capsys.readouterr().out.split() == expected


def test_completion_uses_the_configuration_on_the_line(complete, monkeypatch):
    monkeypatch.chdir("..")
    assert complete("acquire ev") == []
    assert complete("acquire --config cluster ev") == ["event:7"]


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("acquire --config ~/cluster ev", "event:7"),
        ("--config ~/cluster acquire ev", "event:7"),
        ("release --config ~/cluster/client.toml stock/1 ", "77"),
        ("locks show --admin-config ~/cluster/admin.toml ev", "event:7"),
        ("node stop --config=~/cluster node-2", "node-2"),
        ("resize --dir ~/cluster --remove node-2", "node-2"),
        ("node replace --config ~/cluster --node node-2", "node-2"),
        ("acquire --config ~no-such-user/cluster ev", ""),
    ],
)
def test_a_path_on_the_line_may_begin_with_a_tilde(complete, monkeypatch, tmp_path, line, expected):
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.chdir("..")
    assert complete(line) == expected.split()


def test_an_unavailable_cluster_gives_no_candidates(complete, fake_admin):
    fake_admin.on("GET", "/v1/locks", error(500, "internal", "oops"))
    assert complete("acquire st") == []
    fake_admin.statuses(None, None, None)
    assert complete("acquire st") == []


def test_loading_the_bash_script_changes_no_variable_or_option(capsys):
    main(["completion", "bash"])
    state = "declare -p | grep -vE ' (_|BASH_[A-Z]*|PIPESTATUS)(=|$)'; shopt -p; set +o"
    script = f"{state}; echo LOADING\n{capsys.readouterr().out}\n{state}"
    before, after = subprocess.check_output(["bash"], input=script, text=True, timeout=60).split("LOADING\n")
    assert "COMP_WORDBREAKS" in before
    assert before == after


SHELLS = {
    "bash": ("--norc", "source <(ticketing completion bash)"),
    "zsh": ("-f", "bindkey -e; autoload compinit; compinit -uD; source <(ticketing completion zsh)"),
    "fish": ("--no-config --private", "ticketing completion fish | source"),
}


@pytest.mark.slow
@pytest.mark.parametrize("shell", SHELLS)
def test_tab_in_a_real_shell_inserts_exactly_the_key(shell):
    if not shutil.which(shell):
        missing(f"completion tests need {shell}")
    options, load = SHELLS[shell]
    keys = {"좌석:": "좌석:가-1", "mail:a@": "mail:a@b.example", "tag:": QUOTED[0], "o": QUOTED[1]}
    with window(f"exec {shell} {options}", HISTFILE="") as terminal:
        terminal.press(f"{load}; printf '<%s>' loaded", "Enter")
        terminal.drawn("<loaded>")
        for typed, key in keys.items():
            terminal.press(f"ticketing acquire {typed}", "Tab", "C-a", "printf '<%s>' ", "Enter")
            terminal.drawn(f"<acquire><{key}>")


@pytest.mark.slow
@pytest.mark.parametrize("shell", SHELLS)
def test_tab_in_a_real_shell_works_with_paths_from_the_home_directory(shell, monkeypatch, tmp_path):
    if not shutil.which(shell):
        missing(f"completion tests need {shell}")
    options, load = SHELLS[shell]
    (tmp_path / "bin").mkdir()
    (tmp_path / "bin/ticketing").symlink_to(shutil.which("ticketing"))
    monkeypatch.chdir("/")
    load = load.replace("ticketing", "~/bin/ticketing")
    lines = {
        "acquire --config ~/cluster ev": "<event:7>",
        "locks show --admin-config ~/cluster/admin.toml mail": "<mail:a@b.example>",
        "status --config ~/cluster/adm": "admin.toml>",
    }
    variables = {"HISTFILE": "", "HOME": str(tmp_path), "PATH": os.defpath}
    with window(f"exec {shutil.which(shell)} {options}", **variables) as terminal:
        terminal.resize(250, 24)
        terminal.press(f"{load}; printf '<%s>' loaded", "Enter")
        terminal.drawn("<loaded>")
        for typed, completed in lines.items():
            terminal.press(f"~/bin/ticketing {typed}", "Tab", "C-a", "printf '<%s>' ", "Enter")
            terminal.drawn(completed)
