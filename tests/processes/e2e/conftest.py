"""Every test in this folder starts real nodes."""

from pathlib import Path

import pytest

from tests.support.cluster import Cluster
from tests.support.fixtures import MakeCluster


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    here = Path(__file__).parent
    for item in items:
        if here in item.path.parents:
            item.add_marker(pytest.mark.process)


@pytest.fixture
def cluster(make_cluster: MakeCluster) -> Cluster:
    """Three nodes, started."""
    made = make_cluster()
    made.start()
    return made
