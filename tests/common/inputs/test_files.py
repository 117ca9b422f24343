import subprocess
import sys
import tomllib
from unittest import mock

import pytest

from ticketing.common.inputs.client_file import read_client_file
from ticketing.common.inputs.problems import ConfigError
from ticketing.common.inputs.reader import PROBLEMS_MAX, read_toml

OVERSIZED = {
    "arrays": "a = " + "[" * 50_000,
    "inline tables": "a = " + "{a=" * 50_000,
    "dotted key": "a." * 20_000 + "a = 1",
    "quoted dotted key": '"=".' * 20_000 + "a = 1",
    "dotted key in an inline table": "a = {" + "a." * 20_000 + "a = 1}",
    "table header": "[" + "a." * 20_000 + "a]",
    "after a multi-line string": 'a = ["""x"""", ' + "[" * 50_000,
    "integer": "addrs = " + "9" * 50_000,
    "hexadecimal integer": "addrs = 0x" + "f" * 50_000,
    "unknown keys": "".join(f"key{n} = 1\n" for n in range(5000)),
    "size": "#" * (2 << 20),
}


@pytest.mark.parametrize("kind", OVERSIZED)
def test_oversized_input_gives_a_bounded_error_that_names_the_file(tmp_path, kind):
    path = tmp_path / "client.toml"
    path.write_text(OVERSIZED[kind])
    with pytest.raises(ConfigError) as error:
        read_client_file(path)
    assert {problem.file for problem in error.value.problems} == {path}
    assert len(error.value.problems) <= PROBLEMS_MAX


@pytest.mark.parametrize("kind", ["arrays", "dotted key", "token"])
def test_command_exits_2_under_a_memory_limit(tmp_path, kind):
    path = tmp_path / "input"
    with path.open("w") as file:
        if kind == "token":
            file.truncate(2 << 30)
        else:
            file.write(OVERSIZED[kind])
    flag = "--token-file" if kind == "token" else "--config"
    command = [sys.executable, "-m", "ticketing", "acquire", "key", flag, str(path)]
    result = subprocess.run(
        ["sh", "-c", 'ulimit -v 800000; exec "$@"', "sh", *command],
        cwd=tmp_path,
        capture_output=True,
        text=True,
        timeout=60,
    )
    assert result.returncode == 2
    assert str(path) in result.stderr


@pytest.mark.parametrize("character", ["\u00a0", "\u200b", "\u3000", "\u201c", "\ufeff", "`"])
def test_stray_character_is_located(tmp_path, character):
    path = tmp_path / "client.toml"
    path.write_text(f'addrs = ["a"]\ntoken ={character}"x"\n')
    with pytest.raises(ConfigError, match="line 2, column 8") as error:
        read_toml(path)
    assert error.value.problems[0].line == 2


@pytest.mark.parametrize("quote", ['"', "'", '"' * 3, "'" * 3])
def test_strings_and_comments_do_not_count_as_nesting(tmp_path, quote):
    value = "[{.\u00a0#" * 500
    path = tmp_path / "client.toml"
    path.write_text(f"\ufefftoken = {quote}{value}{quote} # {value}\r\n")
    assert read_toml(path).data == {"token": value}


@pytest.mark.parametrize(
    "kind", ["arrays", "inline tables", "dotted key", "quoted dotted key", "table header"]
)
def test_deep_nesting_is_named(tmp_path, kind):
    path = tmp_path / "client.toml"
    path.write_text(OVERSIZED[kind])
    with pytest.raises(ConfigError, match="is nested too deeply"):
        read_toml(path)


@pytest.mark.parametrize("encoding", ["utf-16", "cp1252"])
def test_another_encoding_is_refused_with_the_remedy(tmp_path, encoding):
    path = tmp_path / "client.toml"
    path.write_text('token = "caf\u00e9"\n', encoding)
    with pytest.raises(ConfigError, match="is not UTF-8 text; save it as UTF-8"):
        read_toml(path)


def test_text_is_parsed_once_and_each_reader_gets_its_own_tables(tmp_path, monkeypatch):
    monkeypatch.setattr(tomllib, "loads", loads := mock.Mock(wraps=tomllib.loads))
    path = tmp_path / "node.toml"
    path.write_text(f"# {tmp_path}\n[[nodes]]\nports = [1]\n")
    read_toml(path).data["nodes"][0]["ports"].append(2)
    assert (read_toml(path).data, loads.call_count) == ({"nodes": [{"ports": [1]}]}, 1)
    path.write_text(path.read_text().replace("[1]", "[3]"))
    assert read_toml(path).data == {"nodes": [{"ports": [3]}]}
