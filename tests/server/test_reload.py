"""A reload that the node cannot run with changes nothing."""

import contextlib
import shutil

import pytest
from msgspec.structs import replace

from tests.server.scripted import scripted_server
from ticketing.operate.config.directory.create import plan_cluster, write_cluster
from ticketing.operate.config.load import load_node
from ticketing.server.run import start_problem
from ticketing.server.shell.state_dir import StateLock


def test_a_member_refuses_the_files_of_a_standalone_node(on_loop, tmp_path, monkeypatch):
    async def scenario():
        async with scripted_server(tmp_path) as server:
            before = server.service.settings
            alone = replace(before.node, standalone=True, peer_secrets=(), client_tokens=("other",))
            monkeypatch.setattr(server.service, "_load", lambda: replace(before, node=alone))
            assert "no peer secret" in await server.service.reload()
            assert server.service.settings == before

    on_loop(scenario())


def new_node(root, nodes, cluster_id="", **options):
    """Create a cluster with new secrets, and return the directory of its first node."""
    planned = plan_cluster(nodes=nodes, tls=False, now_ms=1, **options)
    write_cluster(replace(planned, cluster_id=cluster_id), root)
    return root / "node-1"


@contextlib.asynccontextmanager
async def running_from(folder):
    """Run a node that has loaded a directory, holds its lock, and reloads it."""
    with contextlib.ExitStack() as stack:
        stack.callback(StateLock(folder / "state").release)
        async with scripted_server(folder / "state") as server:
            server.service.settings = load_node(folder).settings
            server.service._load = lambda: load_node(folder).settings
            assert await server.service.reload() is None
            yield server


@pytest.mark.parametrize(
    ("nodes", "replaced"), [(1, "the directory"), (3, "the directory"), (3, "the files")]
)
async def test_a_node_without_an_id_refuses_the_files_of_another_cluster(tmp_path, nodes, replaced):
    folder = new_node(tmp_path / "ours", nodes)
    async with running_from(folder) as server:
        service, before = server.service, server.service.settings
        if replaced == "the directory":  # With the same addresses, as when `init` runs again.
            folder.rename(tmp_path / "moved")
            new_node(tmp_path / "theirs", nodes).rename(folder)
        else:
            shutil.copy(folder / "node.toml", tmp_path)
            shutil.copy(new_node(tmp_path / "theirs", nodes, client_port=15225) / "node.toml", folder)
        await service.reload()
        assert "belongs to another cluster" in service.reload_fault
        assert "reload failed" in server.logged().lower()
        assert service.settings == before

        if replaced == "the directory":
            shutil.rmtree(folder)
            (tmp_path / "moved").rename(folder)
        else:
            shutil.copy(tmp_path / "node.toml", folder)
        assert await service.reload() is None


@pytest.mark.parametrize(("nodes", "options"), [(1, {}), (3, {}), (1, {"client_port": 15225})])
async def test_every_secret_may_change_at_once(tmp_path, nodes, options):
    """Missed rotations and a restored backup give a node such files, and so does an edit of a standalone node."""
    folder = new_node(tmp_path / "ours", nodes)
    async with running_from(folder) as server:
        before = server.service.settings.admin_tokens
        shutil.copy(new_node(tmp_path / "later", nodes, **options) / "node.toml", folder)
        assert await server.service.reload() is None
        assert server.service.settings.admin_tokens == load_node(folder).settings.admin_tokens != before


async def test_a_node_that_has_lost_its_state_still_drops_a_token(tmp_path):
    folder = new_node(tmp_path / "ours", 3)
    async with running_from(folder) as server:
        (token,) = server.service.settings.node.client_tokens
        (folder / "state").rename(tmp_path / "lost")
        (folder / "node.toml").write_text((folder / "node.toml").read_text().replace(token, "new"))
        assert await server.service.reload() is None
        assert server.service.settings.node.client_tokens == ("new",)


async def test_cluster_ids_decide_whatever_else_the_files_share(tmp_path):
    folder = new_node(tmp_path / "ours", 3, "a" * 12)
    async with running_from(folder) as server:
        service, file = server.service, folder / "node.toml"
        own, text = service.settings.node.cluster_id, file.read_text()
        file.write_text(text.replace(own, "b" * 12))
        assert (
            f"it names cluster {'b' * 12}, but this node is part of cluster {own}" in await service.reload()
        )
        assert "belongs to another cluster" in start_problem(load_node(folder).settings)

        file.write_text(text.replace(f'cluster_id = "{own}"', ""))
        assert (await service.reload(), service.settings.node.cluster_id) == (None, own)
        assert start_problem(load_node(folder).settings) == ""
