"""Where a new node list gets its generation, and when a command may report that list."""

from pathlib import Path
from types import SimpleNamespace

import pytest

from tests.operate.credentials.hosts import INTERRUPTED, NODES
from ticketing.operate.config.load import load_node

REPLACE = "node replace --node 2 --yes"
START_S = 1_735_689_600
NOW, DAY = 50_000_000, 86_400
"""In seconds since `START_S`."""


@pytest.mark.parametrize(
    ("operator", "nodes"),
    [
        pytest.param(NOW - DAY, (NOW, NOW, NOW), id="the operator's clock is behind"),
        pytest.param(NOW + DAY, (NOW, NOW, NOW), id="the operator's clock is ahead"),
        pytest.param(NOW - DAY, (NOW + DAY, NOW, NOW), id="one node is ahead"),
        pytest.param(NOW + DAY, (NOW - DAY, NOW, NOW), id="one node is behind"),
        pytest.param(NOW - DAY, (-DAY, -DAY, NOW), id="two nodes have implausible dates"),
        pytest.param(NOW, (), id="no node reports its time"),
    ],
)
def test_a_replacement_takes_its_generation_from_the_nodes_time(hosts, monkeypatch, operator, nodes):
    clock = SimpleNamespace(time=lambda: START_S + operator)
    monkeypatch.setattr("ticketing.operate.membership.observe.time", clock)
    hosts.leader.wall_ms = {name: (START_S + at) * 1000 for name, at in zip(NODES, nodes, strict=False)}
    prepared = Path(hosts.run(f"{REPLACE} --no-wait")["folder"])
    assert load_node(prepared).spec.generation == NOW + 1


@pytest.mark.parametrize(
    ("begin", "finish", "state"),
    [
        (REPLACE, "node replace --node 2", "done"),
        (REPLACE, "node replace --node 2 --undo", "undone"),
        ("resize --nodes 5 --yes", "resize", "done"),
        ("resize --nodes 5 --yes", "resize --undo", "undone"),
    ],
)
def test_a_command_succeeds_only_after_a_node_has_stored_the_new_list(hosts, begin, finish, state):
    hosts.leader.unsaved = {*NODES, "node-4", "node-5"}
    hosts.run(f"{begin} --no-wait")
    hosts.run(finish, INTERRUPTED)
    assert "waiting for a node to store the new list" in hosts.output

    hosts.leader.unsaved.remove("node-3")
    assert hosts.run(finish)["state"] == state
