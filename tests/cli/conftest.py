import pytest

from ticketing.operate.local.cluster import DevCluster


@pytest.fixture(autouse=True)
def _no_user_configuration(tmp_path, monkeypatch):
    """Even a test that is not isolated must neither read nor change the user's contexts."""
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / "home/.config"))


@pytest.fixture(scope="module")
def standalone():
    """A real standalone node that is serving."""
    with DevCluster(1) as cluster:
        cluster.wait_for(cluster.view, "the node", within_s=60)
        yield cluster
