"""Key sets, semaphores, readers and mixed limits are used only while every member can apply them."""

import pytest

from tests.node.fake_shell import OWNER, formed
from ticketing import features
from ticketing.protocol import frames
from ticketing.protocol.fields import SHARED
from ticketing.units import SECOND

every_kind = pytest.mark.parametrize(
    ("keys", "limit"), [((b"a", b"b"), 0), ((b"a",), 2)], ids=["set", "semaphore"]
)


def acquire(cluster, keys, limit, options=None):
    request = frames.encode_w(0, 200, OWNER + cluster.world.now_ns, keys, limit, 0, 0, options)
    opcode, token, *_ = cluster.request(cluster.connect(cluster.leader), request, b"GPTBKU")
    return chr(opcode), token


def restart(cluster, machine, *, old, level=0):
    machine.kill()
    node = machine.start()
    if old:
        node.pose_as_older_version(level)
    cluster.world.run(6 * SECOND)


@pytest.mark.parametrize("byte", [b"\x00", b"\x55", b"\xff"])
def test_incarnation_has_exactly_the_current_level(byte):
    incarnation = features.new_incarnation(byte * 8)
    assert 0 < incarnation < 1 << 63
    assert features.supports(incarnation, features.CURRENT)
    assert not features.supports(incarnation, features.CURRENT + 1)


@pytest.mark.costly(quick=1)
@every_kind
def test_old_member_disables_them_until_it_is_replaced(keys, limit):
    cluster = formed()
    old = cluster.followers[0]
    restart(cluster, old, old=True)
    assert acquire(cluster, keys, limit)[0] == "U"
    assert acquire(cluster, (b"plain",), 0)[0] == "G"
    old.kill()
    cluster.world.run(5 * SECOND)
    assert acquire(cluster, keys, limit)[0] == "U"
    restart(cluster, old, old=False)
    assert acquire(cluster, keys, limit)[0] in "GP"


@every_kind
def test_old_process_joins_only_after_they_have_drained(keys, limit):
    cluster = formed()
    _, token = acquire(cluster, keys, limit)
    old = cluster.followers[0]
    restart(cluster, old, old=True)
    assert old.up.raft is None
    assert acquire(cluster, (b"c", b"d"), 0)[0] == "U"
    cluster.request(cluster.connect(cluster.leader), frames.encode_release(token, b"a"), b"R")
    cluster.world.until(lambda: old.up.raft and old.up.raft.configuration.is_voter(old.up.member), 5 * SECOND)


@pytest.mark.parametrize("limits", [[SHARED], [2, 3]], ids=["readers", "mixed limits"])
def test_rolling_back_one_level_drains_only_what_that_level_lacks(limits):
    cluster, options = formed(), frames.Options(other_limits=len(limits) > 1)
    assert acquire(cluster, (b"c", b"d"), 0)[0] == "G"
    tokens = [acquire(cluster, (b"a",), limit, options)[1] for limit in limits]
    old = cluster.followers[0]
    restart(cluster, old, old=True, level=features.GROUPS)
    assert old.up.raft is None
    assert acquire(cluster, (b"b",), limits[0], options)[0] == "U"
    assert acquire(cluster, (b"s",), 2)[0] == "P"
    cluster.request(cluster.connect(cluster.leader), frames.encode_release(tokens[-1], b"a"), b"R")
    cluster.world.until(lambda: old.up.raft and old.up.raft.configuration.is_voter(old.up.member), 5 * SECOND)
    assert acquire(cluster, (b"b",), limits[0], options)[0] == "U"
    restart(cluster, old, old=False)
    assert acquire(cluster, (b"b",), limits[0], options)[0] in "GP"


@every_kind
def test_abandoned_rollback_enables_them_again(keys, limit):
    cluster = formed()
    acquire(cluster, (b"c", b"d"), 0)
    old = cluster.followers[0]
    restart(cluster, old, old=True)
    old.kill()
    cluster.world.run(4 * SECOND)
    assert acquire(cluster, keys, limit)[0] in "GP"


@every_kind
def test_standalone_node_supports_them(keys, limit):
    assert acquire(formed(1), keys, limit)[0] in "GP"
