"""A temporary cluster for benchmarks."""

import contextlib
from collections.abc import Iterator
from typing import NamedTuple

from ticketing.operate.local.cluster import DevCluster, DevNode
from ticketing.server.run import raise_descriptor_limit


class Serving(NamedTuple):
    """A cluster whose nodes have all joined."""

    dev: DevCluster
    addresses: list[str]
    token: str
    leader: DevNode
    followers: list[DevNode]


@contextlib.contextmanager
def serving(nodes: int = 3) -> Iterator[Serving]:
    raise_descriptor_limit()
    with DevCluster(nodes) as dev:
        dev.wait_for(dev.view, "the election of a leader")
        statuses = dev.statuses()
        leader, *followers = sorted(dev.nodes, key=lambda node: not statuses[node.name].serving)
        yield Serving(
            dev, [node.spec.client for node in dev.nodes], dev.cluster.client_token, leader, followers
        )
