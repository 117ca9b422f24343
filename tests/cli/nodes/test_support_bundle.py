"""A support bundle has its parts and none of the secrets, from a healthy, a degraded and a dead cluster."""

import asyncio
import json
import re
import tarfile
import tomllib

import pytest

from tests.support.cli_in_process import exported_secret, run
from ticketing import TicketBroker, __version__
from ticketing.server.shell.fingerprints import fingerprint

pytestmark = pytest.mark.process
COMMON = {"versions.json", "missing.json", "status.json", "doctor.json", "settings.json"}


def node_files(*numbers):
    return {f"node-{number}/{name}" for number in numbers for name in ("status.json", "metrics.txt")}


async def test_bundle_has_every_part_and_no_secret(make_cluster, tmp_path):
    cluster = make_cluster(3, ("--tls",))
    root, archive = cluster.folder, tmp_path / "bundle.tar.gz"
    cluster.start()
    await cluster.wait_healthy()

    async def command(line, folder=root, code=0):
        return await asyncio.to_thread(run, folder, line, code)

    for options in ("", "--kind admin", "--name billing --prefix billing/", "--name support --read-only"):
        await command(f"token add {options}")
    stored = tomllib.loads((root / "node-1/node.toml").read_text())["secrets"]
    stored = [value for key, value in stored.items() if not key.startswith("revision")]
    tokens = [each for value in stored for each in (value if isinstance(value, list) else [value])]
    tokens += [exported_secret(root, name) for name in ("billing", "support")]
    assert len(set(tokens)) == 7
    key_lines = [line for key in root.rglob("*.key") for line in key.read_text().splitlines()[:3]]
    secrets = [*(token.rstrip("=") for token in tokens), *map(fingerprint, tokens), *key_lines]
    await command("token remove --old --yes")  # Only the events still have its fingerprint.

    async def bundle(folder=root):
        archive.unlink(missing_ok=True)
        result = await command(f"support-bundle --out {archive} -o json", folder)
        with tarfile.open(archive) as opened:
            files = {each.name.partition("/")[2]: opened.extractfile(each).read().decode() for each in opened}
        assert (sorted(files), json.loads(files["missing.json"])) == (result["files"], result["missing"])
        assert [(name, secret) for name in files for secret in secrets if secret in files[name]] == []
        return files, result["missing"]

    files, missing = await bundle(root / "tokens/support")
    assert (set(missing), node_files(1, 2, 3) <= set(files)) == (set(), True)

    async with TicketBroker.from_config(root) as broker:
        ticket = await broker.lock("seat", lease=200).acquire()
        ticket.detach()
    await command(f"locks revoke seat {ticket.token} --yes --reason leaked:{tokens[0]},{tokens[-2]}")
    files, missing = await bundle()
    assert (set(files), missing) == (COMMON | node_files(1, 2, 3) | {"events.json"}, {})
    assert "leaked:(hidden" in files["events.json"]
    assert "ticketing_raft_term" in files["node-2/metrics.txt"]
    assert json.loads(files["versions.json"])["nodes"]["node-3"] == __version__
    assert json.loads(files["settings.json"])[str(root / "node-1/node.toml")]["cluster.delta_ms"]
    assert archive.stat().st_mode & 0o777 == 0o600

    for node in cluster.nodes[1:]:
        node.kill()
        await node.ended(30)
    files, missing = await bundle(root / "node-1")
    assert (set(files), set(missing)) == (COMMON | node_files(1) | {"events.json"}, {"node-2", "node-3"})

    # No node's file loads now, so the errors about them must not quote a secret.
    cluster.end()
    for number, damage in enumerate((r"\1 \2", r"\1 = [\2]", r"peer_secret = \2"), start=1):
        file = root / f"node-{number}/node.toml"
        file.write_text(re.sub(r"(?m)^(peer_secrets) = (.*)", damage, file.read_text()))
    files, missing = await bundle()
    assert set(files) == COMMON
    assert sum(part.startswith("settings of") for part in missing) == 3
    assert not json.loads(files["doctor.json"])["ok"]

    before = archive.read_bytes()
    assert "--out" in await command(f"support-bundle --out {archive}", code=1)
    assert archive.read_bytes() == before
