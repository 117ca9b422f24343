"""Loading, checking and editing `node.tokens.toml`."""

import pytest
from msgspec.structs import replace

from ticketing.common.inputs.problems import ConfigError
from ticketing.operate.config.check import check_path, effective_values
from ticketing.operate.config.credentials.named_files import put_named, remove_named
from ticketing.operate.config.directory.create import plan_cluster, write_cluster
from ticketing.operate.config.edit import replace_file, set_values
from ticketing.operate.config.load import load_node
from ticketing.protocol.rights import Rights
from ticketing.server.shell.fingerprints import loaded_secrets

SECRET = "the-secret-of-billing"
BILLING = f"""\
# Invoices.
[[tokens]]
name = "billing"
kind = "client"
prefixes = ["billing/", "좌석/"]
max_held = 5  # Agreed limit.
secrets = ["{SECRET}"]
"""
SUPPORT = (
    '# Help desk.\n[[tokens]]\nname = "support"\nkind = "read-only"\nsecrets = "the-secret-of-support"\n'
)


@pytest.fixture
def file(tmp_path):
    write_cluster(plan_cluster(nodes=3, now_ms=1), tmp_path / "cluster")
    return tmp_path / "cluster/node-1/node.tokens.toml"


def load(file, text):
    replace_file(file, text.encode())
    return load_node(file.parent)


def test_limited_tokens_stay_apart_from_full_ones(file):
    before = load_node(file.parent).settings
    assert before.files[file] is None, "a running node watches for the file to appear"
    after = load(file, "\ufeff" + (BILLING + SUPPORT).replace("\n", "\r\n")).settings
    assert after.node == replace(
        before.node,
        admin_secrets=after.node.admin_secrets,
        named_tokens=((SECRET, Rights("billing", (b"billing/", "좌석/".encode()), 5)),),
    )
    assert after.read_only_tokens == (("the-secret-of-support", Rights("support")),)
    assert after.admin_tokens == before.admin_tokens
    shown = {value.key: value.value for value in effective_values(file)}
    assert (shown["tokens[1].max_held"], shown["tokens[1].secrets"]) == ("5", "(1 not shown)")


def test_invalid_files_name_the_key_and_hide_the_secret(file):
    full = load_node(file.parent).settings.admin_token
    for old, new, key in (
        ("prefixes", "# prefixes", "tokens[1].prefixes"),
        *(("billing/", prefix, "tokens[1].prefixes") for prefix in ("", "a b", "a\u200b", "a" * 300)),
        ("max_held", "max-held", "tokens[1].max-held"),
        *(("= 5", f"= {value}", "tokens[1].max_held") for value in ("0", '"5"', "true")),
        ('"client"', '"admin"', "tokens[1].kind"),
        ('"client"', '"read-only"', "tokens[1].prefixes"),
        ('"billing"', '"Billing"', "tokens[1].name"),
        *((f'"{SECRET}"', value, "tokens[1].secrets") for value in ("", '"short"', f'"{full} "')),
        (BILLING, BILLING * 2, "tokens[2].name"),
        (BILLING, BILLING * 101, "tokens"),
        (BILLING, f'tokens = ["{SECRET}"]', "tokens[1]"),
    ):
        with pytest.raises(ConfigError) as caught:
            load(file, BILLING.replace(old, new))
        assert (file, key) in [problem[:2] for problem in caught.value.problems]
        assert SECRET not in str(caught.value)


def test_fingerprints_cover_every_limit(file):
    edits = (("", ""), ("= 5", "= 6"), ("max_held", "max_waiting"), ("billing/", "b/"), ("the-", "a-"))
    loaded = {str(loaded_secrets(load(file, BILLING.replace(*edit)).settings)) for edit in edits}
    assert len(loaded) == len(edits)


def test_check_compares_the_nodes(file):
    load(file, BILLING)
    root = file.parents[1]
    set_values(root / "node-2/node.toml", {"secrets.client_tokens": [SECRET]})
    *_, second, third = check_path(root)
    assert "gives full rights to the secret of the token billing" in second.problems[0].message
    assert "in billing" in third.warnings[0].message


def test_edits_keep_comments_with_their_token(file):
    text = f"# Header.\n\n{BILLING}\n{SUPPORT}"
    node = load(file, text)
    assert remove_named([node], "billing")[file].decode() == f"# Header.\n\n{SUPPORT}"
    assert put_named([node], replace(node.named_tokens[0], max_held=7))[file].decode() == text.replace(
        "5", "7"
    )


def test_new_file_is_as_readable_as_node_toml(file):
    file.with_name("node.toml").chmod(0o640)
    load(file, BILLING)
    assert file.stat().st_mode & 0o777 == 0o640
