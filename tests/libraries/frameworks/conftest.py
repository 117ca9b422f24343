import json
import subprocess
import sys

import pytest

from tests.libraries.frameworks.harness import Processes
from ticketing import TicketBroker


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


@pytest.fixture
def rival(cluster):
    """An independent client that competes with the application."""
    with TicketBroker.from_config(cluster["config"]) as broker:
        assert broker.wait_ready_sync(10)
        yield broker
