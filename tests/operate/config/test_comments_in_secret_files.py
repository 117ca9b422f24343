"""A comment in a file of secrets is no secret, and a file without a secret never means "no authentication"."""

from pathlib import Path

import pytest

from tests.operate.config.node_toml import GOOD, load, problems
from ticketing.common.inputs.client_file import ConnectionFlags, find_access, read_admin_file
from ticketing.common.inputs.problems import ConfigError
from ticketing.operate.config.credentials.secret_files import KINDS, secrets_of, set_secrets, use_token
from ticketing.protocol.releases import FINISHED, UNFINISHED

FIRST, SECOND = "the-first-secret-of-a-file", "the-second#secret-of-a-file"
COMMENT = "#a-commented-out-secret"
each_kind = pytest.mark.parametrize("kind", KINDS)


def node_toml(folder: Path, kind: str, content: str, version: int = FINISHED) -> str:
    (folder / "secrets").touch(0o600)
    (folder / "secrets").write_text(content)
    lines = (
        f'{KINDS[kind]}_file = "secrets"' if line.startswith(KINDS[kind]) else line
        for line in GOOD.splitlines()
    )
    return "\n".join(lines).replace("[[cluster", f"[cluster]\ncluster_version = {version}\n[[cluster", 1)


@each_kind
def test_a_node_skips_comments_and_blank_lines(tmp_path, kind):
    content = f"\ufeff# production\f of the shop\r\n{FIRST}\n\u200b\n \t{COMMENT}\n\n {SECOND} \n#"
    node = load(tmp_path, node_toml(tmp_path, kind, content))
    assert (secrets_of(node, kind), node.warnings) == ((FIRST, SECOND), ())


@each_kind
@pytest.mark.parametrize("content", ["", "\ufeff\n", f"# production\n{COMMENT}\n"])
def test_a_node_refuses_a_file_without_a_secret(tmp_path, kind, content):
    (problem,) = problems(tmp_path, node_toml(tmp_path, kind, content))
    assert "holds no secret" in problem
    assert COMMENT not in problem


@each_kind
def test_a_comment_gets_a_warning_until_the_upgrade_is_finished(tmp_path, kind):
    node = load(tmp_path, node_toml(tmp_path, kind, f"{FIRST}\n{COMMENT}\n", UNFINISHED))
    (warning,) = node.warnings
    assert secrets_of(node, kind) == (FIRST,)
    assert warning.message.startswith("line 2 of ")
    assert COMMENT not in warning.message


def test_a_comment_that_an_older_node_presents_to_its_peers_is_an_error(tmp_path):
    (problem,) = problems(tmp_path, node_toml(tmp_path, "peer", f"\n{COMMENT}\n{FIRST}\n", UNFINISHED))
    assert "move that line below the other secret" in problem


@pytest.mark.parametrize(
    ("version", "values", "expected"),
    [
        (FINISHED, [SECOND, "third"], f"# old\n\n# new\n{SECOND}\nthird\n"),
        (FINISHED, [SECOND, FIRST], f"# old\n{SECOND}\n\n# new\n{FIRST}\n"),
        (UNFINISHED, [SECOND], f"{SECOND}\n"),
    ],
)
def test_a_change_keeps_the_comments_unless_an_older_node_may_read_them(tmp_path, version, values, expected):
    node = load(tmp_path, node_toml(tmp_path, "client", f"# old\n{FIRST}\n\n# new\n{SECOND}\n", version))
    assert set_secrets(node, "client", values) == {tmp_path / "secrets": expected.encode()}


def test_no_change_writes_a_secret_that_would_read_as_a_comment(tmp_path):
    node = load(tmp_path, node_toml(tmp_path, "client", FIRST))
    (tmp_path / "client.toml").write_text('addrs = ["localhost"]\ntoken_file = "secrets"\n')
    with pytest.raises(ConfigError, match="begins with #"):
        set_secrets(node, "client", [FIRST, COMMENT])
    with pytest.raises(ConfigError, match="begins with #"):
        use_token(tmp_path / "client.toml", COMMENT)


def token_of_flag(folder: Path) -> str:
    return find_access(ConnectionFlags(addrs=["localhost"], token_file="token"), {}, folder).token


def token_of_admin_file(folder: Path) -> str:
    (folder / "admin.toml").write_text('token_file = "token"\n[[nodes]]\nname = "a"\nadmin = "localhost"\n')
    return read_admin_file(folder / "admin.toml").token


@pytest.mark.parametrize("read", [token_of_flag, token_of_admin_file])
def test_a_command_skips_comments_and_needs_a_token(tmp_path, read):
    (tmp_path / "token").write_text(f"# production\n\n{SECOND}\n{COMMENT}\n")
    assert read(tmp_path) == SECOND
    (tmp_path / "token").write_text(f"{COMMENT}\n")
    with pytest.raises(ConfigError, match="holds no secret"):
        read(tmp_path)
