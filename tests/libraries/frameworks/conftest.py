import json
import subprocess
import sys

import pytest

from tests.libraries.frameworks.harness import Processes
from ticketing import TicketBroker
from ticketing.common.inputs.client_file import ConnectionFlags
from ticketing.operate.api_client.listing import fetch_locks
from ticketing.operate.lookup.settings import admin_access


@pytest.fixture(scope="package")
def cluster(tmp_path_factory):
    """The JSON description of a running three-node `ticketing dev --no-auth`."""
    with Processes(tmp_path_factory.mktemp("dev")) as processes:
        dev = processes.start(
            sys.executable, "-m", "ticketing", "dev", "--no-auth", "-o", "json", stdout=subprocess.PIPE
        )
        yield json.loads(dev.stdout.readline())
        dev.terminate()
        dev.wait(30)


@pytest.fixture
def apps(cluster, tmp_path):
    with Processes(tmp_path, TICKETING_CONFIG=cluster["config"], HOME=str(tmp_path)) as processes:
        yield processes
    release_all(cluster)


def release_all(cluster):
    """A fenced block does not wait for its release, so a server that is killed after its response can leave a lock."""
    access = admin_access(ConnectionFlags(config=cluster["admin_config"]))
    for lock in fetch_locks(access, "key", prefix="", holder="", limit=0).locks:
        with TicketBroker.from_config(cluster["config"]) as broker:
            for holder in broker.inspect_sync(lock["key"]).holders:
                broker.release_sync(lock["key"], holder.token)


@pytest.fixture
def rival(cluster):
    """An independent client that competes with the application."""
    with TicketBroker.from_config(cluster["config"]) as broker:
        assert broker.wait_ready_sync(10)
        yield broker
