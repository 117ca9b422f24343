"""Commands that keep running read their connection settings again."""

import os

import pytest

from ticketing.cli.locking.connection import open_broker
from ticketing.common.inputs.client_file import ConnectionFlags
from ticketing.operate.config.directory.create import make_cluster, write_cluster
from ticketing.operate.lookup import client_settings
from ticketing.operate.lookup.reread import current_access
from ticketing.server.node.settings import NodeSpec

OLD, NEW = "127.0.0.1:1001", "127.0.0.1:1002"


@pytest.fixture(params=["client.toml", "node-1/node.toml"])
def file(request, tmp_path):
    node = NodeSpec("node-1", OLD, "", "127.0.0.1:3001")
    write_cluster(make_cluster([node], tls=False, now_ms=1_800_000_000_000), tmp_path / "cluster")
    return tmp_path / "cluster" / request.param


def move_the_node(file):
    file.write_text(file.read_text().replace(OLD, NEW))


def test_only_the_settings_from_the_file_change(file):
    first = client_settings(ConnectionFlags(config=str(file), tls="system-roots"))
    move_the_node(file)
    assert current_access(first)[:3] == ((NEW,), first.token, "system-roots")


def test_pipe_is_not_read_again(file):
    first = client_settings(ConnectionFlags(config=str(file)))
    os.mkfifo(pipe := file.with_name("pipe"))
    file.write_text(f'addrs = ["{NEW}"]\ntoken_file = "pipe"')
    assert current_access(first) == first
    pipe.replace(file)
    assert current_access(first) == first


async def test_broker_of_a_job_follows_the_file_and_survives_its_loss(file):
    async with open_broker(client_settings(ConnectionFlags(config=str(file)))) as broker:
        access = broker._settings.access
        access.identity.add(NEW)  # as a leader hint does
        for change in (move_the_node, os.unlink):
            change(file)
            access.reload()
            assert access.addresses == (NEW,)


async def test_broker_of_a_job_ignores_a_file_without_a_known_address(file):
    async with open_broker(client_settings(ConnectionFlags(config=str(file)))) as broker:
        move_the_node(file)
        broker._settings.access.reload()
        assert broker._settings.access.addresses == (OLD,)
