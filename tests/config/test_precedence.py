"""Whose tokens count, and which revision the directory stores, for each standing and route."""

import pytest

from ticketing.config.credentials.precedence import Precedence, RevisionKeeper, Route, decide
from ticketing.config.credentials.revisions import record_revision
from ticketing.config.credentials.secret_files import add_secret
from ticketing.config.credentials.standing import Side, Standing
from ticketing.config.directory.cluster import ClusterDirectory
from ticketing.config.directory.create import plan_cluster, write_cluster

CASES = [
    (Side.BEHIND, Route.SENT, Precedence.LOSES),
    (Side.BEHIND, Route.IN_PLACE, Precedence.LOSES),
    (Side.BEHIND, Route.FORCED, Precedence.WINS),
    (Side.BEHIND, Route.LEFT_TO_OPERATOR, Precedence.WINS),
    *((side, route, Precedence.NO_CONFLICT) for side in Side if side is not Side.BEHIND for route in Route),
]
CLUSTERS_REVISION = 1000


@pytest.fixture
def cluster(tmp_path):
    """A directory whose latest change has a higher revision than the cluster's."""
    write_cluster(plan_cluster(nodes=3, hosts=(), tls=False, now_ms=1), tmp_path / "cluster")
    cluster = ClusterDirectory(tmp_path / "cluster")
    record_revision(cluster)
    return cluster


def revision(cluster):
    (stored,) = {node.settings.node.token_revision for node in cluster.all_nodes()}
    return stored


def test_table_is_complete():
    assert {case[:2] for case in CASES} == {(side, route) for side in Side for route in Route}


@pytest.mark.parametrize(("side", "route", "expected"), CASES)
def test_decision(side, route, expected):
    assert decide(Standing(side, CLUSTERS_REVISION), route).precedence is expected


@pytest.mark.parametrize("lost_before", [False, True])
@pytest.mark.parametrize(("side", "route", "expected"), CASES[:5])
def test_last_ruling_alone_decides_what_is_stored(cluster, side, route, expected, lost_before):
    keeper = RevisionKeeper(cluster)
    if lost_before:
        keeper.settle(Standing(Side.BEHIND, CLUSTERS_REVISION), Route.SENT)
    assert keeper.settle(Standing(side, CLUSTERS_REVISION), route).precedence is expected
    assert (revision(cluster) < CLUSTERS_REVISION) == (expected is Precedence.LOSES)


def test_command_that_learns_nothing_keeps_an_earlier_commands_lower_revision(cluster):
    RevisionKeeper(cluster).settle(Standing(Side.BEHIND, CLUSTERS_REVISION), Route.SENT)
    RevisionKeeper(cluster).settle(Standing(), Route.SENT)
    assert revision(cluster) < CLUSTERS_REVISION


@pytest.mark.parametrize(("side", "route", "expected"), CASES[:5])
def test_edit_by_hand_gets_a_revision_unless_it_loses(cluster, side, route, expected):
    before = revision(cluster)
    cluster.commit(add_secret(cluster.nodes(), "client", "a-token-edited-by-hand"))
    RevisionKeeper(cluster).settle(Standing(side, CLUSTERS_REVISION), route, edited=True)
    assert (revision(cluster) > before) == (expected is not Precedence.LOSES)
