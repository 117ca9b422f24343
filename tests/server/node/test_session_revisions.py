"""Nodes whose files have different revisions of the tokens."""

from random import Random

import pytest

from tests.server.node.fake_shell import VirtualCluster
from tests.server.node.tokens import FIRST, SECOND_FILES, files, log_in, outcomes, push, reply_to, start
from ticketing.common.units import MS, SECOND
from ticketing.server.node.clients.token_sync import ROLLOUT_NS
from ticketing.server.node.peers.framing import PeerKind


def rejoin(cluster, machine):
    if machine.node is None:
        machine.start()
    cluster.world.until(lambda: machine.up.status().role in ("follower", "leader"))
    cluster.world.run(3 * SECOND)
    cluster.settle()


def transfer(cluster, target):
    leader = cluster.leader
    leader.call(lambda: leader.up.leadership.transfer(cluster.world.now_ns, target.spec.name))
    cluster.world.run(500 * MS)
    cluster.settle()


@pytest.fixture
def cluster():
    return start(FIRST, FIRST, FIRST)


def test_node_refuses_an_admin_token_whose_removal_is_all_that_it_missed(cluster):
    late = cluster.machines[0]
    assert not late.up.admin_secret_removed("admin")
    push(cluster.machines[1:], FIRST | {"token_revision": 1, "admin_secrets": ("admin 2",)})
    cluster.world.run(SECOND)
    assert late.up.admin_secret_removed("admin")


def test_node_that_was_down_refuses_old_tokens_and_gives_up_leadership(cluster):
    late = cluster.followers[0]
    late.kill()
    push([each for each in cluster.machines if each is not late], SECOND_FILES)
    late.cut = True
    late.start()
    early = log_in(late, "old")
    late.cut = False
    rejoin(cluster, late)

    assert early.replies[-1][4] == b"shutting_down"
    assert outcomes(late, "old", "new", "kept") == ["auth_failed", "not_active", "ready"]
    assert log_in(late, "team").session.rights.prefixes == (b"a/",)
    assert late.up.admin_secret_removed("admin")
    assert late.up.status().tokens.outdated
    assert cluster.leader.up.status().tokens.outdated_peers == (late.spec.name,)
    transfer(cluster, late)
    assert cluster.leader is not late
    assert late.logged("transferring leadership") == late.logged("tokens outdated") == 1

    push([late], SECOND_FILES)
    transfer(cluster, late)
    assert cluster.leader is late
    assert outcomes(late, "old", "new") == ["auth_failed", "ready"]
    assert late.logged("tokens up to date") == 1


def test_rolling_push_closes_only_removed_sessions_and_keeps_the_leader(cluster):
    leader, client, removed = cluster.leader, log_in(cluster.leader, "kept"), log_in(cluster.leader, "old")
    for machine in (*cluster.followers, leader):
        push([machine], SECOND_FILES)
        cluster.world.run(ROLLOUT_NS // 3)
        assert outcomes(leader, "old", "kept") == ["auth_failed", "ready"]
        assert removed.closed
    assert cluster.leader is leader
    assert reply_to(cluster, client, b"key") == "G"
    assert not any(machine.logged("tokens outdated") for machine in cluster.machines)


def test_push_that_stops_half_way_moves_leadership_to_the_node_that_has_it(cluster):
    current = cluster.followers[1]
    push([current], SECOND_FILES)
    cluster.world.run(ROLLOUT_NS + SECOND)
    assert cluster.leader is current

    current.kill()
    cluster.world.run(5 * SECOND)
    assert outcomes(cluster.leader, "old") == ["auth_failed"]
    assert reply_to(cluster, log_in(cluster.leader, "kept"), b"key") == "G"


def test_one_current_node_prevails_after_a_full_restart():
    cluster = start(FIRST, files(3, "old", "new", "kept"), SECOND_FILES)
    cluster.world.run(3 * SECOND)
    assert cluster.leader is cluster.machines[2]
    assert [outcomes(machine, "old") for machine in cluster.machines] == [["auth_failed"]] * 3


def test_node_without_authentication_admits_nobody_once_a_peer_has_turned_it_on():
    cluster = start(files(0), files(1, "new"), files(1, "new"))
    assert outcomes(cluster.machines[0], "", "new") == ["auth_failed", "not_active"]


@pytest.mark.parametrize("other", [files(5, "other"), SECOND_FILES | {"token_revision": 9}])
def test_equal_revisions_or_equal_tokens_outdate_nobody(other):
    cluster = start(SECOND_FILES, SECOND_FILES, other)
    for machine in cluster.machines:
        assert outcomes(machine, machine.settings.client_tokens[0]) == ["ready"]
        status = machine.up.status().tokens
        assert (status.outdated, status.outdated_peers) == (False, ())


def test_withdrawn_files_stop_counting(cluster):
    for content, expected in ((SECOND_FILES, "auth_failed"), (FIRST, "ready")):
        push(cluster.followers[:1], content)
        cluster.world.run(10 * MS)
        assert outcomes(cluster.leader, "old") == [expected]


def test_leadership_does_not_go_to_a_version_that_reports_nothing():
    cluster = VirtualCluster()
    late, older, current = cluster.machines
    push([late, older], FIRST)
    push([current], SECOND_FILES)
    for machine in cluster.machines:
        machine.drops = lambda sender, kind, _, own=machine.spec.name: (
            kind == PeerKind.TOKENS and older.spec.name in (sender, own)
        )
    cluster.start()
    cluster.world.run(5 * SECOND)
    assert late.logged("transferring leadership") == 1
    assert cluster.leader is current


@pytest.mark.parametrize("seed", range(3))
def test_no_sequence_revives_a_removed_token(cluster, seed):
    rng, revision, tokens = Random(seed), 0, ["old", "kept"]
    for step in range(6):
        down = rng.choice(cluster.machines)
        down.kill()
        running = [machine for machine in cluster.machines if machine is not down]
        removed = []
        for change in range(rng.randint(1, 3)):
            revision += 1
            removed.append(tokens.pop(rng.randrange(2)))
            tokens.append(f"token {step} {change}")
            push(running, files(revision, *tokens))
            if rng.random() < 0.3:
                push([down], files(revision, *tokens))
        rejoin(cluster, down)
        transfer(cluster, rng.choice(cluster.machines))
        assert outcomes(cluster.leader, *tokens) == ["ready"] * 2
        for machine in cluster.machines:
            assert "ready" not in outcomes(machine, *removed)


def test_an_outdated_node_accepts_an_admin_token_that_the_newer_files_keep(cluster):
    push(cluster.followers, files(1, "new"))
    cluster.world.run(10 * MS)
    assert not cluster.leader.up.admin_secret_removed("admin")
