"""The long commands show their steps on a terminal, with real nodes."""

import pytest

from tests.support.terminal import process_on_terminal

pytestmark = pytest.mark.process


def test_each_long_command_names_the_cluster_and_leaves_its_finished_steps(cluster):
    def show(command):
        shown = process_on_terminal(*command.split(), folder=cluster.path.parent, columns=100)
        assert shown.code == 0, shown.lines
        return shown.steps

    show("node start --all --detach")
    for command, step, verdict in [
        ("node restart 2", "Restarting node-2: it resumed from its saved state", "Restarted node-2."),
        (
            "token rotate --kind peer",
            "Checking the nodes: verified on node-1, node-2, node-3",
            "Rotation complete.",
        ),
        ("node stop 3", "node-3 has stopped.", "node-3 has stopped."),
        (
            "node replace 3 --start --yes",
            "Catching up: node-3",
            "node-3 is replaced; its node id is 4.",
        ),
        (
            "resize --nodes 5 --start --yes",
            "Becoming a voter: node-4 and node-5",
            "The cluster has 5 nodes.",
        ),
    ]:
        lines = show(command)
        assert (lines[0], lines[-1]) == (f"Cluster: {cluster.path.resolve()}", f"✓ {verdict}")
        assert f"✓ {step}" in lines
        assert [line for line in lines if line[0] in "⠋⠙⠹⠸⠼⠴⠦⠧⠇⠏"] == [], "a shared terminal gets no frame"
