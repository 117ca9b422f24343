"""`ticketing context` and its file."""

import json
import shutil
from pathlib import Path

import pytest

from ticketing.client import InvalidInputError, TicketBroker

FILE = Path("home/.config/ticketing/contexts.toml")


@pytest.fixture(autouse=True)
def clusters(isolated):
    for number, name in enumerate(("one", "t w o")):
        Path(name).mkdir()
        Path(name, "client.toml").write_text(f'addrs = ["127.0.0.1:{number + 1}"]\n')


@pytest.fixture
def ok(run_cli):
    def run(*words):
        code, out, err = run_cli(*words, "--json")
        assert code == 0, err
        return json.loads(out)

    return run


def write(text):
    FILE.parent.mkdir(parents=True, exist_ok=True)
    FILE.write_text(text)


def test_contexts_are_added_chosen_and_removed(ok, run_cli, tmp_path):
    ok("context", "add", "a", "one/client.toml")
    ok("context", "add", "운영", "one/../t w o")
    assert ok("context", "ls")["in_force"] is None
    ok("context", "use", "운영")
    assert ok("context", "list")["contexts"] == [
        {"name": "a", "path": str(tmp_path / "one"), "current": False},
        {"name": "운영", "path": str(tmp_path / "t w o"), "current": True},
    ]
    assert ok("config", "show")["values"][0]["value"] == "127.0.0.1:2"
    ok("context", "use", "--none")
    assert run_cli("config", "show")[0] == 2
    ok("context", "use", "a")
    assert ok("context", "remove", "a") == {"removed": "a", "current": None}
    ok("context", "remove", "운영")
    assert ok("context", "list") == {"current": None, "in_force": None, "contexts": []}
    assert Path("one/client.toml").exists()


def test_list_and_use_say_what_outranks_the_current_context(ok, run_cli, monkeypatch):
    ok("context", "add", "a", "one")
    assert run_cli("context", "use", "a")[2] == ""
    assert "Commands use the context a, because it is current." in run_cli("context", "list")[2]
    monkeypatch.setenv("TICKETING_CONFIG", "t w o")
    for words in (("list",), ("use", "a")):
        err = run_cli("context", *words)[2]
        assert "t w o, because of TICKETING_CONFIG." in err
        assert "outranks the current context, a." in err
    assert ok("--context", "a", "context", "list")["in_force"]["source"] == "--context"


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("context add a/b one", "not a valid name"),
        ("context add b missing", "does not exist"),
        ("context add b home", "holds no cluster's files"),
        ("context add b home/.config/ticketing/contexts.toml", "addrs: is missing"),
        ("context add a other.toml", "already names"),
        ("context use b", "the contexts are a"),
        ("context use", "either"),
        ("context remove b", "no context named 'b'"),
        ("status --context b", "no context named 'b'"),
        ("acquire k --context=", "no context named ''"),
        ("acquire k --context a -c one", "both select"),
        ("--context a token list --dir one", "both select"),
    ],
)
def test_a_mistake_changes_nothing(ok, run_cli, line, message):
    ok("context", "add", "a", "one")
    shutil.copy("one/client.toml", "other.toml")
    before = FILE.read_bytes()
    code, _, err = run_cli(*line.split())
    assert (code, message in err, FILE.read_bytes()) == (2, True, before), err


def test_a_moved_cluster_is_reported_and_its_context_can_be_removed(ok, run_cli):
    ok("context", "add", "a", "one")
    ok("context", "use", "a")
    shutil.rmtree("one")
    code, _, err = run_cli("acquire", "k")
    assert (code, "ticketing context remove a" in err) == (2, True)
    assert "does not exist" in run_cli("context", "list", "--json")[2]
    ok("context", "remove", "a")


@pytest.mark.parametrize(
    "text",
    [
        '\ufeff# mine\r\ncurrent = "gone"\r\n[[contexts]]\r\nname = "a"\r\npath = "~/../one"',
        '# mine\ncontexts = [{name = "a", path = "../../../one"}]\n',
    ],
)
def test_edits_keep_a_file_that_was_written_by_hand(ok, tmp_path, text):
    write(text)
    FILE.rename("dotfile")
    FILE.symlink_to(tmp_path / "dotfile")
    ok("context", "add", "b", "t w o")
    ok("context", "use", "a")
    assert ok("config", "show")["values"][0]["value"] == "127.0.0.1:1"
    ok("context", "remove", "b")
    assert [row["name"] for row in ok("context", "list")["contexts"]] == ["a"]
    assert Path("dotfile").read_text().startswith("# mine")
    assert FILE.is_symlink()


def test_a_damaged_file_stops_only_the_commands_that_need_it(ok, run_cli):
    write('[[contexts]]\nname = "a"\npath = "x"\n[[contexts]]\nname = "a"\npath = ""\n')
    code, _, err = run_cli("config", "show")
    assert (code, "contexts.toml:5" in err, "contexts.toml:6" in err) == (2, True, True)
    ok("config", "show", "-c", "one")
    ok("config", "show", "--addr", "a:1")


def test_the_library_ignores_the_current_context(ok):
    ok("context", "add", "a", "one")
    ok("context", "use", "a")
    with pytest.raises(InvalidInputError, match="no cluster is configured"):
        TicketBroker.from_config()


def entry(name):
    return f'# about {name}\n[[contexts]]\nname = "{name}"\n# its path\npath = "../../../one"\n'


@pytest.mark.parametrize("gap", ["", "\n"])
@pytest.mark.parametrize("gone", "abc")
def test_each_comment_stays_with_its_context(ok, gap, gone):
    write("# my clusters\n\n" + gap.join(map(entry, "abc")))
    ok("context", "use", gone)
    assert entry("a") in FILE.read_text()
    ok("context", "remove", gone)
    lines = ["# my clusters", *"".join(entry(name) for name in "abc" if name != gone).splitlines()]
    assert list(filter(None, FILE.read_text().splitlines())) == lines


@pytest.mark.parametrize(
    "words",
    [
        "status",
        "acquire k",
        "config check",
        "config show",
        "token list",
        "node start",
        "deploy systemd",
        "doctor",
    ],
)
def test_a_command_without_a_cluster_offers_the_contexts(ok, run_cli, words):
    ok("context", "add", "a", "one")
    code, _, err = run_cli(*words.split())
    assert (code, "the contexts are a; add --context NAME" in err) == (2, True), err


def test_a_relative_configuration_directory_is_ignored_unless_it_has_contexts(ok, monkeypatch):
    monkeypatch.setenv("XDG_CONFIG_HOME", "~/.config")
    ok("context", "add", "a", "one")
    assert (FILE.exists(), Path("~").exists()) == (True, False)
    shutil.move("home", "~")
    assert [row["name"] for row in ok("context", "list")["contexts"]] == ["a"]


@pytest.mark.parametrize("path", [FILE, FILE.parent])
def test_config_check_reads_the_contexts(ok, path):
    write('current = "b"\n[[contexts]]\nname = "a"\npath = "gone"\n')
    [checked] = ok("config", "check", str(path))["files"]
    assert (checked["kind"], [each["line"] for each in checked["warnings"]]) == ("contexts", [1, 4])
    assert ok("config", "show", str(FILE))["values"][0] == {
        "key": "current",
        "value": "b",
        "source": "line 1",
    }
