"""Tokens beside released versions. The one without named tokens never gives one any rights."""

import asyncio
import json

import pytest

from tests.support.cli_in_process import exported_secret, run
from tests.support.cluster import PROJECT, checkout, run_ticketing, wait_status
from tests.support.raw_http import request
from tests.support.releases import restart
from ticketing.config.edit import set_values
from ticketing.config.load import load_node
from ticketing.server.fingerprints import fingerprint

pytestmark = [pytest.mark.process, pytest.mark.slow]


def add_limited_tokens(root):
    run(root, "token add --name billing --prefix billing/")
    run(root, "token add --name support --read-only")
    return [exported_secret(root, name) for name in ("billing", "support")]


async def assert_rejected(node, secrets, log_in):
    async def check(secret):
        with pytest.raises(ConnectionError, match="auth_failed"):
            await log_in(node, secret)
        assert (await request(node.admin, "POST", "/v1/reload", token=secret))[0] == 401

    await asyncio.gather(*map(check, secrets))


async def test_rolled_back_node_and_old_commands(make_cluster, released, log_in):
    cluster = make_cluster(program=released)
    root = cluster.folder
    secrets = add_limited_tokens(root)
    stored = load_node(root / "node-1").named_tokens
    for node in cluster.nodes:
        node.program = PROJECT
    cluster.start()
    await cluster.wait_healthy()

    def old_command(command, code=0):
        result = run_ticketing(*command.split(), folder=root, program=released, within_s=60)
        assert result.status == code, result
        return result.out

    old_command("config check .")
    old_command("acquire billing/1 --wait 10 --config tokens/billing")
    old_command("acquire other --wait 10 --config tokens/billing", 4)

    old, _ = cluster.others(await cluster.wait_healthy())
    await restart(old, released)
    await cluster.wait_healthy()
    findings = run(root, "status --check -o json", 9)["findings"]
    assert "named_tokens_unsupported" in [finding["code"] for finding in findings]
    for kind, secret in zip(("client", "admin"), secrets, strict=True):
        old_command(f"token use {fingerprint(secret)} --kind {kind}", 2)
        old_command(f"token add --kind {kind}")
    old_command("token remove --old --yes")
    run(root, "token rotate --yes")
    assert {load_node(node.folder).named_tokens for node in cluster.nodes} == {stored}
    await assert_rejected(old, [*secrets, ""], log_in)
    assert f"{old.place} runs an older version" in run(root, "token add --name spare")
    assert "restart it" in run(root, "token remove spare --disconnect --yes", 9)

    # The old command does not copy named tokens, so its replacement rejects them.
    prepared = json.loads(
        old_command(f"node replace --node {old.place} --yes --no-wait -o json").splitlines()[-1]
    )
    text = (root / prepared["folder"] / "node.toml").read_text()
    assert not any(secret in text for secret in secrets)


async def test_cluster_without_another_client_token(make_cluster, released, log_in):
    cluster = make_cluster(1, program=released)
    root, (node,) = cluster.folder, cluster.nodes
    set_values(node.config, {"secrets.client_tokens": []})
    set_values(root / "client.toml", {"token": ""})
    assert "admits any client" in run(root, "token add --name billing --prefix billing/", 2)
    full = run(root, "token add -o json")["fingerprint"]
    secrets = add_limited_tokens(root)
    for program in (PROJECT, released):
        result = run_ticketing("token", "remove", full, "--yes", folder=root, program=program)
        assert result.status != 0, result
        assert len(load_node(node.folder).settings.node.client_tokens) == 1
    node.start()
    await wait_status(node)
    await assert_rejected(node, [*secrets, ""], log_in)

    # Only an edit can remove the last full token. This version refuses the result.
    set_values(node.config, {"secrets.client_tokens": []})
    assert "older version" in run(root, "config check .", 2)
    await node.admin_request("POST", "/v1/reload")
    await assert_rejected(node, secrets, log_in)


async def test_nodes_without_revisions_take_every_token_command(make_cluster, log_in):
    """6077f92 has named tokens, but neither lists sessions nor disconnects by name."""
    cluster = make_cluster(program=checkout("6077f92"))
    root, (new, old, _) = cluster.folder, cluster.nodes
    new.program = PROJECT
    cluster.start()
    await cluster.wait_healthy()
    run(root, "token add --name billing --prefix billing/")
    sessions = [await log_in(node, exported_secret(root, "billing")) for node in (new, old)]
    run(root, "token rotate --name billing")
    result = run(root, "token rotate --name billing --finish -o json")
    assert (len(result["old_clients"]), len(result["old_clients_unknown"])) == (1, 2)

    assert f"{old.place} runs an older version" in run(root, "token remove billing --disconnect --yes")
    assert run(root, "token remove --disconnect --yes -o json")["closed"] == 1
    for session in sessions:
        assert await asyncio.wait_for(session.over, 20) == "Eauth_failed"
    run(root, "status --check")
