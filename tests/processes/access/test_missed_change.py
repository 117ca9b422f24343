"""The token revision in the files, and a real node that was down during a change."""

import asyncio
import shutil

import pytest

from tests.support.cli_in_process import exported_secret, run
from tests.support.raw_http import request
from tests.support.waiting import eventually
from tests.support.wire import SessionClosedError
from ticketing.operate.config.credentials.revisions import record_revision
from ticketing.operate.config.directory.cluster import ClusterDirectory
from ticketing.operate.config.edit import set_values
from ticketing.operate.config.load import load_node
from ticketing.operate.config.revision import read_revision, with_revision


def recorded(directory):
    cluster = ClusterDirectory(directory)
    record_revision(cluster)
    (revision,) = {node.settings.node.token_revision for node in cluster.all_nodes()}
    return revision


def test_revision_rises_with_each_change_of_the_tokens(tmp_path, monkeypatch):
    run(tmp_path, "init --nodes 3")
    root = tmp_path / "ticketing-cluster"
    first = recorded(root)
    backup = shutil.copytree(root, tmp_path / "backup")
    set_values(root / "node-1/node.toml", {"log.level": "debug"})
    assert recorded(root) == first

    with monkeypatch.context() as patch:
        patch.setattr("time.time_ns", lambda: 0)
        patch.setattr("secrets.randbelow", lambda _: 0)  # The smallest step must still rise.
        set_values(root / "node-1/node.toml", {"secrets.client_tokens": ["a token edited by hand"]})
        assert recorded(root) == first + 1
    set_values(backup / "node-2/node.toml", {"secrets.admin_token": "a later change in a restored copy"})
    assert recorded(backup) > first + 1

    host = shutil.copytree(root / "node-3", tmp_path / "host/node-3")
    set_values(host / "node.toml", {"secrets.client_tokens": ["a change on one host alone"]})
    assert recorded(host) == first + 1


@pytest.mark.parametrize("text", ["[node]\n", "[node]\r\n", "# Token revision: soon\n[node]\n"])
def test_revision_line_is_replaced_in_place(text):
    assert read_revision(text) == (0, "")
    twice = with_revision(with_revision(text, 1, "aa"), 2, "bb")
    assert twice == with_revision(text, 2, "bb")
    assert twice.endswith(text)
    assert read_revision(twice) == (2, "bb")


@pytest.mark.process
async def test_node_that_was_down_refuses_removed_tokens_until_it_has_the_files(
    make_cluster, tmp_path, log_in
):
    cluster = make_cluster()
    root, late = cluster.folder, cluster.nodes[2]
    run(root, "token add --name billing --prefix billing/")
    run(root, "token add --name support --read-only")
    billing, support = (exported_secret(root, name) for name in ("billing", "support"))
    files = [late.config, late.folder / "node.tokens.toml"]
    before = [file.read_bytes() for file in files]
    for name in ("billing", "support"):
        run(root, f"token remove {name} --yes --files-only")
    after = [file.read_bytes() for file in files]

    def install(contents):
        for file, content in zip(files, contents, strict=True):
            file.write_bytes(content)

    async def findings():
        health = await asyncio.to_thread(run, root, "status -o json", None)
        return [finding["message"] for finding in health["findings"] if finding["code"] == "tokens_outdated"]

    install(before)
    assert load_node(late.folder).named_tokens
    cluster.start()
    await cluster.wait_healthy()
    (message,) = await findings()
    assert message.startswith(late.place)
    assert message in " ".join(run(root, "doctor", 9).split())
    with pytest.raises(SessionClosedError, match="auth_failed"):
        await log_in(late, billing)
    assert (await request(late.admin, "GET", "/v1/status", token=support))[0] == 401
    await late.logged("tokens outdated")

    install(after)
    await late.admin_request("POST", "/v1/reload")
    await eventually(findings, [])
