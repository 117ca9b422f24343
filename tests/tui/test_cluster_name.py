"""The dashboard and its confirmations show the cluster's name."""

from tests.tui.fake_cluster import FakeCluster
from tests.tui.harness import run_dashboard

NAME = "production-eu-central-1"


class NamedCluster(FakeCluster):
    def status(self, node):
        status = super().status(node)
        return status | {"process": status["process"] | {"cluster_name": NAME}}


async def test_name_heads_the_screen_and_the_dialogs_and_hides_no_warning():
    async with NamedCluster() as cluster, run_dashboard(cluster, size=(80, 24), admin=True) as top:
        await top.press("space")
        assert top.lines()[0].startswith(NAME)
        assert "PAUSED" in top.lines()[0]
        await top.press("T")
        assert top.shows(f"Cluster: {NAME}")
