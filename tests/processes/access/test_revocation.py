"""`token remove` and `token tidy` on real nodes, which run from `cluster.folder`."""

import asyncio
import contextlib
import json
import re
import shutil

import pytest

from tests.support.cli_in_process import exported_secret, run
from tests.support.cluster import as_if_upgraded, run_ticketing
from tests.support.raw_http import request
from tests.support.waiting import eventually
from tests.support.wire import SessionClosedError
from ticketing.common.inputs.reader import read_toml
from ticketing.operate.config.credentials.revoked_files import LISTED_MAX, listed_by
from ticketing.operate.config.directory.cluster import ClusterDirectory
from ticketing.operate.config.load import load_node
from ticketing.operate.deploy.kubernetes import CHART_VALUES
from ticketing.protocol.reports.revocations import fingerprint, proof

pytestmark = [pytest.mark.process, pytest.mark.slow]


async def command(root, line, code=0):
    result = await asyncio.to_thread(run, root, line, code)
    return " ".join(result.split()) if isinstance(result, str) else result


def copy_of(source, target):
    return shutil.copytree(
        source, target, ignore=shutil.ignore_patterns("state", "*.log"), dirs_exist_ok=True
    )


def token_in(root, kind):
    return read_toml(root / f"{kind}.toml").data["token"]


@pytest.fixture
def accepts(log_in):
    async def attempt(node, token):
        try:
            await log_in(node, token)
        except SessionClosedError as error:
            if "auth_failed" not in str(error):
                raise
            return False
        return True

    return attempt


@pytest.fixture
def started(make_cluster):
    async def start(*lines, nodes=3, version=None):
        cluster = make_cluster(nodes)
        if version:
            as_if_upgraded(cluster.folder, version)
        for line in lines:
            run(cluster.folder, f"{line} --files-only")
        cluster.start()
        await cluster.wait_healthy()
        return cluster

    return start


async def test_an_outdated_copy_revokes_while_a_node_is_silent_and_tidy_finishes(started, accepts, tmp_path):
    cluster = await started()
    root, old = cluster.folder, copy_of(cluster.folder, tmp_path / "old")
    await command(root, "token add --name billing")
    secret, leader = exported_secret(root, "billing"), await cluster.leader()
    await asyncio.to_thread(
        run_ticketing, "acquire", "k", "--lease", "250", "--config", "tokens/billing", folder=root
    )
    await (silent := cluster.others(leader)[0]).pause()
    (old / "client.toml").write_text("<<<<<<< damaged")

    said = await command(old, "token remove billing --yes")
    assert "out of date" in said
    assert "run this command again" not in said
    assert "still holds 1 lock" in said
    assert "locks revoke --token-name billing" in said
    assert not await accepts(leader, secret)
    silent.resume()
    await eventually(lambda: accepts(silent, secret), False)

    assert "node-1/node.tokens.toml" in await command(root, "token list")
    assert "node-1/node.tokens.toml" in await command(root, "doctor", None)
    assert "token tidy" in await command(root, "token add --name billing", 2)
    assert (await command(root, "token tidy -o json"))["names"] == ["billing"]
    assert "revoked" not in await command(root, "token list")
    (tmp_path / "secret").write_text(secret)
    for options in ("", "--name other"):
        assert "was revoked" in await command(root, f"token add --from {tmp_path}/secret {options}", 2)


async def test_a_client_token_needs_a_majority_and_an_admin_token_every_node(started, accepts):
    cluster = await started(
        "token add --name one", "token add --name two", "token add --name viewer --read-only"
    )
    root, (first, second, third) = cluster.folder, cluster.nodes
    third.kill()
    assert (await command(root, "token remove one --yes -o json"))["untidied"] == [third.place]
    assert "token remove --disconnect" in await command(root, "token remove viewer --yes", 9)
    secret = exported_secret(root, "two")
    second.kill()
    assert "may still work" in await command(root, "token remove two --yes", 9)
    assert not await accepts(first, secret)


@pytest.mark.parametrize("nodes", [1, 3])
async def test_an_admin_token_alone_revokes_nothing(started, nodes):
    cluster = await started("token add --name billing", nodes=nodes)
    root, node = cluster.folder, cluster.nodes[0]
    admin, client, team = token_in(root, "admin"), token_in(root, "client"), exported_secret(root, "billing")

    async def revoke(secret, key):
        body = {"proofs": {(wanted := fingerprint(secret)): [proof(key.encode(), wanted)]}}
        status, response = await request(node.admin, "POST", "/v1/revocations", body, token=admin)
        return status, response.get("error", {}).get("reason")

    assert await revoke(team, admin) == await revoke(team, client) == (403, None)
    assert await revoke(admin, admin) == (409, "own_token")
    assert await revoke(client, client) == (409, "last_token")
    assert (await node.status())["tokens"]["revoked"] == 0
    assert (await command(root, "token remove billing --yes -o json"))["untidied"] == []


async def test_a_command_whose_body_arrives_after_the_removal_of_its_token_is_refused(started, tmp_path):
    cluster = await started(nodes=1)
    root, (node,) = cluster.folder, cluster.nodes
    await command(root, f"token add --kind admin --out {tmp_path}/secret")
    secret, body = (tmp_path / "secret").read_text().strip(), b'{"action": "pause", "key": "k"}'
    head = f"POST /v1/controls HTTP/1.1\r\nHost: node\r\nAuthorization: Bearer {secret}\r\n"
    reader, writer = await asyncio.open_connection(*node.admin.rsplit(":", 1))
    with contextlib.closing(writer):
        writer.write(f"{head}Content-Length: {len(body)}\r\n\r\n".encode())
        proofs = {"proofs": {(wanted := fingerprint(secret)): [proof(secret.encode(), wanted)]}}
        assert (await request(node.admin, "POST", "/v1/revocations", proofs, token=node.admin_token))[
            0
        ] == 200
        writer.write(body)
        assert b" 401 " in await reader.readline()


async def test_removing_an_admin_token_keeps_the_client_token_with_the_same_secret(
    started, accepts, tmp_path
):
    cluster = await started(nodes=1)
    root, (node,) = cluster.folder, cluster.nodes
    for line in ("token add", "token add --kind admin"):
        await command(root, line)
    (tmp_path / "secret").write_text(shared := token_in(root, "client"))
    await command(root, f"token add --kind admin --from {tmp_path}/secret --files-only")
    await command(root, f"token remove {fingerprint(shared)} --kind admin --yes")
    assert await accepts(node, shared)
    assert (await request(node.admin, "GET", "/v1/status", token=shared))[0] == 401


@pytest.mark.parametrize("chart", [False, True])
async def test_tidy_recovers_from_a_backup_with_only_revoked_tokens(
    started, accepts, tmp_path, monkeypatch, chart
):
    cluster = await started("token add --name billing")
    root, backup = cluster.folder, copy_of(cluster.folder, tmp_path / "backup")
    revoked = [token_in(root, "client"), exported_secret(root, "billing")]
    for line in ("token rotate", "token rotate billing", "token rotate --kind admin"):
        await command(root, f"{line} --yes")
    assert len(listed_by(ClusterDirectory(root).nodes())) == 3
    for node in cluster.nodes:
        node.terminate()
    await asyncio.gather(*(node.ended(60) for node in cluster.nodes))
    copy_of(backup, root)
    cluster.start()

    async def status():
        return "token tidy" in await command(root, "status --check", None)

    await eventually(status, True)
    await command(root, "status --check", 8)
    assert not any(await asyncio.gather(*(accepts(cluster.nodes[0], each) for each in (*revoked, ""))))

    if chart:  # The admin pod has its own directory, and the nodes get their files from its Secrets.
        monkeypatch.setenv(CHART_VALUES, "{}")
        monkeypatch.setattr(
            "ticketing.operate.deploy.kubernetes.store.publish", lambda own, _: copy_of(own, root)
        )
    result = await command(backup if chart else root, "token tidy -o json")
    assert (result["names"], len(result["files"])) == (["billing"], 2)
    for node in cluster.nodes:
        assert await accepts(node, token_in(root, "client"))
        assert token_in(root, "admin") in load_node(node.folder).settings.admin_tokens
    assert not await accepts(cluster.nodes[0], revoked[0])
    assert "revoked" not in await command(root, "token list")


async def test_a_full_list_has_two_ways_on(started, accepts):
    """Follows docs/operations/credentials/clear-the-revocations.md, at the real bound."""
    cluster = await started("token add --name team", nodes=1)
    root, (node,) = cluster.folder, cluster.nodes
    filler = [f"{number:012x}" for number in range(LISTED_MAX)]
    text = node.config.read_text()
    node.config.write_text(text.replace("[secrets]\n", f"[secrets]\nrevoked = {json.dumps(filler)}\n"))
    old = token_in(root, "client")
    said = await command(root, "token rotate --yes", 2)
    assert (f"no room for {fingerprint(old)}" in said, await accepts(node, old)) == (True, True)

    said = await command(root, f"token remove {fingerprint(old)} --yes")
    assert ("10,001 secrets are revoked" in said, await accepts(node, old)) == (True, False)
    assert (old in node.config.read_text(), ClusterDirectory(root).operations.rotations) == (False, {})

    await command(root, "token tidy")
    node.terminate()
    await node.ended(60)
    (node.folder / "state/revoked.json").unlink()
    node.config.write_text(re.sub(r"(?m)^revoked = .*\n", "", node.config.read_text()))
    cluster.start()
    await cluster.wait_healthy()
    leaked = exported_secret(root, "team")
    assert "clear-the-revocations" not in await command(root, "token rotate team --yes")
    assert listed_by(ClusterDirectory(root).nodes()) == {fingerprint(leaked)}


async def test_an_unfinished_upgrade_writes_nothing_new_and_needs_every_node(started):
    cluster = await started("token add --name one", "token add --name two", version=2)
    root = cluster.folder
    await command(root, "token remove one --yes")
    await command(root, "token rotate --yes")
    cluster.nodes[2].kill()
    assert "token remove --disconnect" in await command(root, "token remove two --yes", 9)
    assert not list(root.rglob("revoked.json"))
    assert not any("revoked" in read_toml(node.config).data["secrets"] for node in cluster.nodes)
