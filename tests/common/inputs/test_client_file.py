from pathlib import Path

import pytest

from ticketing.common.inputs.client_file import (
    ConnectionFlags,
    find_access,
    find_admin,
    read_admin_file,
    read_client_file,
)
from ticketing.common.inputs.problems import ConfigError

CLIENT = 'addrs = ["10.0.0.1:5225"]\ntoken = "from-the-file"\n'
ADMIN = 'token = "an-admin"\ntls = "off"\n[[nodes]]\nname = "node-1"\nadmin = "10.0.0.1:7225"\n'


def put(path: Path, text: str, mode: int = 0o600) -> Path:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)
    path.chmod(mode)
    return path


def addr(number: int) -> str:
    return f'addrs = ["10.0.0.{number}:5225"]\n'


def test_search_order(tmp_path: Path) -> None:
    environment = {"HOME": str(tmp_path / "home")}
    own = put(tmp_path / "home/.config/ticketing/client.toml", addr(3))
    assert find_access(ConnectionFlags(), environment, tmp_path).file == own
    beside = put(tmp_path / "ticketing-cluster/client.toml", addr(2))
    assert find_access(ConnectionFlags(), environment, tmp_path).file == beside
    here = put(tmp_path / "client.toml", addr(1))
    assert find_access(ConnectionFlags(), environment, tmp_path).file == here
    named = put(tmp_path / "other/client.toml", addr(4))
    environment["TICKETING_CONFIG"] = str(tmp_path / "other")
    assert find_access(ConnectionFlags(), environment, tmp_path).addrs == ("10.0.0.4:5225",)
    typed = put(tmp_path / "typed.toml", addr(5))
    assert find_access(ConnectionFlags(config=str(typed)), environment, tmp_path).addrs == ("10.0.0.5:5225",)
    assert find_access(ConnectionFlags(config=str(typed)), environment, tmp_path).file != named


def test_user_directory_follows_xdg(tmp_path: Path) -> None:
    own = put(tmp_path / "xdg/ticketing/client.toml", addr(1))
    environment = {"HOME": str(tmp_path), "XDG_CONFIG_HOME": str(tmp_path / "xdg")}
    assert find_access(ConnectionFlags(), environment, tmp_path / "nowhere").file == own


def test_flags_override_environment_which_overrides_the_file(tmp_path: Path) -> None:
    put(tmp_path / "client.toml", CLIENT)
    put(tmp_path / "token", "from-a-file-of-its-own\n")
    put(tmp_path / "ca.pem", "x")
    environment = {
        "TICKETING_ADDRS": "10.0.0.2:5225, 10.0.0.3",
        "TICKETING_TOKEN": "from-the-environment",
        "TICKETING_TLS": "system-roots",
    }
    typed = ConnectionFlags(addrs=["[::1]:1,[::2]:2"], token_file="token", tls="ca.pem")
    flags = find_access(typed, environment, tmp_path)
    assert flags.addrs == ("[::1]:1", "[::2]:2")
    assert flags.token == "from-a-file-of-its-own"
    assert flags.tls == str(tmp_path / "ca.pem")
    assert dict(flags.sources) == {"addrs": "--addr", "token": "--token-file", "tls": "--tls"}
    variables = find_access(ConnectionFlags(), environment, tmp_path)
    assert variables.addrs == ("10.0.0.2:5225", "10.0.0.3:5225")
    assert (variables.token, variables.tls) == ("from-the-environment", "system-roots")
    file = find_access(ConnectionFlags(), {}, tmp_path)
    assert (file.addrs, file.token, file.tls) == (("10.0.0.1:5225",), "from-the-file", "off")
    assert {source for _, source in file.sources} == {str(tmp_path / "client.toml")}


def test_empty_variables_are_ignored(tmp_path: Path) -> None:
    put(tmp_path / "client.toml", CLIENT)
    names = ("TICKETING_ADDRS", "TICKETING_TOKEN", "TICKETING_TLS", "TICKETING_CONFIG")
    access = find_access(ConnectionFlags(), dict.fromkeys(names, ""), tmp_path)
    assert access == find_access(ConnectionFlags(), {}, tmp_path)
    assert access.token_from == str(tmp_path / "client.toml")


def test_each_setting_is_resolved_separately(tmp_path: Path) -> None:
    put(tmp_path / "client.toml", CLIENT)
    access = find_access(ConnectionFlags(addrs=["10.0.0.9"]), {}, tmp_path)
    assert (access.addrs, access.token) == (("10.0.0.9:5225",), "from-the-file")


def test_addresses_suffice_without_a_file(tmp_path: Path) -> None:
    access = find_access(ConnectionFlags(), {"TICKETING_ADDRS": "127.0.0.1:5225"}, tmp_path)
    assert (access.addrs, access.token, access.tls, access.file) == (("127.0.0.1:5225",), "", "off", None)


def test_missing_configuration_lists_the_search_path(tmp_path: Path) -> None:
    with pytest.raises(ConfigError) as error:
        find_access(ConnectionFlags(), {"HOME": "/home/me"}, tmp_path)
    for name in ("client.toml", "ticketing-cluster/client.toml", "/home/me/.config/ticketing/client.toml"):
        assert name in str(error.value)
    assert "ticketing init" in str(error.value.hint)
    with pytest.raises(ConfigError, match="no such file"):
        find_access(ConnectionFlags(config="nowhere.toml"), {}, tmp_path)


@pytest.mark.parametrize(
    ("config", "advice"),
    [
        ("typo", "check the path"),
        ("typo/client.toml", "check the path"),
        ("localhost:9000", "check the path"),
        ("cluster", "config rebuild"),
        ("cluster/admin.toml", "config rebuild"),
        ("cluster/shop.toml", "config rebuild"),
    ],
)
def test_a_wrong_path_is_not_called_a_lost_admin_file(tmp_path: Path, config: str, advice: str) -> None:
    put(tmp_path / "cluster" / "shop.toml", CLIENT)
    with pytest.raises(ConfigError) as error:
        find_admin(ConnectionFlags(config=config), {}, tmp_path)
    assert advice in str(error.value.hint)


def test_missing_file_error_names_the_flag_or_variable(tmp_path: Path) -> None:
    gone = tmp_path / "gone.toml"
    for typed, environment, name in (
        (ConnectionFlags(config="gone.toml"), {"TICKETING_CONFIG": "other.toml"}, "--config"),
        (ConnectionFlags(), {"TICKETING_CONFIG": str(gone)}, "TICKETING_CONFIG"),
    ):
        with pytest.raises(ConfigError) as error:
            find_access(typed, environment, tmp_path)
        assert str(error.value) == f"{gone}: {name}: no such file"
        with pytest.raises(ConfigError) as error:
            find_admin(typed, environment, tmp_path)
        assert str(error.value) == f"{gone}: {name}: no such file or directory"
        everything = {"TICKETING_TOKEN": "t", "TICKETING_TLS": "off", "TICKETING_ADDRS": "10.0.0.9:1"}
        assert find_access(typed, environment | everything, tmp_path).addrs == ("10.0.0.9:1",)


def test_all_invalid_flags_are_reported(tmp_path: Path) -> None:
    typed = ConnectionFlags(addrs=["0.0.0.0:1", "a:x"], token_file="none", tls="of")
    with pytest.raises(ConfigError) as error:
        find_access(typed, {}, tmp_path)
    keys = [problem.key for problem in error.value.problems]
    assert keys == ["--addr", "--addr", "--token-file", "--tls"]


def test_all_file_errors_have_line_numbers(tmp_path: Path) -> None:
    path = put(tmp_path / "client.toml", 'addrs = ["10.0.0.1:x"]\ntokn = "x"\ntls = "/no/such/ca.pem"\n')
    with pytest.raises(ConfigError) as error:
        read_client_file(path)
    lines = str(error.value).splitlines()
    assert lines[0].startswith(f"{path}:1: addrs[1]: ")
    assert lines[1].startswith(f"{path}:2: tokn: unknown key; did you mean `token`?")
    assert lines[2].startswith(f"{path}:3: tls: ")


def test_token_and_token_file_are_exclusive(tmp_path: Path) -> None:
    put(tmp_path / "token", "secret\n")
    path = put(tmp_path / "client.toml", 'addrs = ["a:1"]\ntoken_file = "token"\n')
    assert read_client_file(path).token == "secret"
    put(path, 'addrs = ["a:1"]\ntoken = "x"\ntoken_file = "token"\n')
    with pytest.raises(ConfigError, match="token_file"):
        read_client_file(path)


def test_loose_permissions_cause_a_warning(tmp_path: Path) -> None:
    path = put(tmp_path / "client.toml", CLIENT, 0o644)
    assert "chmod 600" in read_client_file(path).warnings[0].message


def test_admin_file_is_found_next_to_the_client_file(tmp_path: Path) -> None:
    put(tmp_path / "ticketing-cluster/client.toml", CLIENT)
    with pytest.raises(ConfigError, match="no such file"):
        find_admin(ConnectionFlags(), {}, tmp_path)
    put(tmp_path / "ticketing-cluster/admin.toml", ADMIN)
    admin = find_admin(ConnectionFlags(), {}, tmp_path)
    assert (admin.nodes, admin.token, admin.tls) == ((("node-1", "10.0.0.1:7225"),), "an-admin", "off")
    other = put(tmp_path / "other.toml", ADMIN.replace("node-1", "node-9"))
    assert find_admin(ConnectionFlags(admin_config=str(other)), {}, tmp_path).nodes[0][0] == "node-9"


def test_admin_file_needs_nodes_with_valid_addresses(tmp_path: Path) -> None:
    path = put(tmp_path / "admin.toml", ADMIN.replace(":7225", ":x"))
    with pytest.raises(ConfigError, match=r"nodes\[1\]\.admin:"):
        read_admin_file(path)
    put(path, "nodes = []\n")
    with pytest.raises(ConfigError, match="nodes: is empty"):
        read_admin_file(path)


@pytest.mark.parametrize("text", ["a", "tcp://a:5225", "a:5225,", " A , a "])
def test_flags_environment_and_files_accept_the_same_addresses(tmp_path, text):
    assert find_access(ConnectionFlags(addrs=[text]), {}, tmp_path).addrs == ("a:5225",)
    assert find_access(ConnectionFlags(), {"TICKETING_ADDRS": text}, tmp_path).addrs == ("a:5225",)
    for value in (f'"{text}"', f'["{text}"]'):
        assert read_client_file(put(tmp_path / "client.toml", f"addrs = {value}")).addrs == ("a:5225",)


def test_admin_file_defaults_the_port_and_trims_the_token(tmp_path):
    text = ADMIN.replace(":7225", "").replace("an-admin", "\ufeffan-admin ")
    admin = read_admin_file(put(tmp_path / "admin.toml", text))
    assert (admin.nodes, admin.token) == ((("node-1", "10.0.0.1:7225"),), "an-admin")


def test_empty_node_name_causes_a_warning(tmp_path):
    admin = read_admin_file(put(tmp_path / "admin.toml", ADMIN.replace("node-1", "")))
    assert [warning.key for warning in admin.warnings] == ["nodes[1].name"]


def admin_without_tls(folder: Path, host: str, first_lines: str = 'token = "an-admin"') -> Path:
    nodes = (f'[[nodes]]\nname = "{n}"\nadmin = "{each}"\n' for n, each in enumerate(("127.0.0.1", host)))
    return put(folder / "admin.toml", f"{first_lines}\n{''.join(nodes)}")


@pytest.mark.parametrize("host", ["10.0.0.1", "a.example:7000", "[fd00::1]", "localhost.example"])
def test_an_admin_token_goes_to_another_host_unencrypted_only_by_choice(tmp_path: Path, host: str) -> None:
    put(tmp_path / "token", "an-admin")
    for token in ('token = "an-admin"', 'token_file = "token"'):
        with pytest.raises(ConfigError, match="tls: is missing, so the admin token would travel"):
            read_admin_file(admin_without_tls(tmp_path, host, token))
        assert read_admin_file(admin_without_tls(tmp_path, host, f'{token}\ntls = "off"')).tls == "off"
    assert read_admin_file(admin_without_tls(tmp_path, host, "")).tls == "off"


@pytest.mark.parametrize("host", ["127.0.0.2", "localhost:7000", "[::1]"])
def test_an_admin_file_for_loopback_needs_no_tls_line(tmp_path: Path, host: str) -> None:
    assert read_admin_file(admin_without_tls(tmp_path, host)).tls == "off"
