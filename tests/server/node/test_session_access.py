"""What a change of tokens does to open sessions, and the slices in which many sessions are handled."""

import msgspec
import pytest

from tests.server.node.fake_shell import OWNER, formed
from tests.server.node.tokens import TEAM, acquire, reply_to
from ticketing.common.units import MS, SECOND
from ticketing.protocol import frames
from ticketing.protocol.handshake import ClientHandshake
from ticketing.protocol.rights import Rights
from ticketing.server.node.clients.background import CLOSE_SLICE, SCAN_SLICE, SCAN_TICKS


def reload(cluster, full=("full",), **named):
    machine = cluster.leader
    machine.up.reload(
        msgspec.structs.replace(machine.settings, client_tokens=full, named_tokens=tuple(named.items()))
    )


def dial(cluster, token):
    client = cluster.leader.connect()
    client.handshake = ClientHandshake(token)
    return client


def connect(cluster, token):
    client = dial(cluster, token)
    cluster.world.until(lambda: client.handshake.outcome)
    return client


@pytest.fixture
def cluster():
    made = formed()
    reload(made, team=TEAM)
    return made


def test_a_wider_scope_and_a_new_quota_apply_to_an_open_session(cluster):
    client = connect(cluster, "team")
    assert reply_to(cluster, client, b"c/1") == "D"
    reload(cluster, team=Rights("team", (b"a", b"b/", b"c/"), max_held=1))
    assert reply_to(cluster, client, b"c/1") == "G"
    assert reply_to(cluster, client, b"c/2") == "B"


@pytest.mark.parametrize(
    ("before", "after"),
    [
        (TEAM, Rights("team", (b"a/",))),
        (TEAM, Rights("team", (b"a/", b"b/x"))),
        (TEAM, TEAM._replace(name="other")),
        (Rights("team"), Rights("team", (b"a/",))),
    ],
)
def test_a_narrower_scope_or_a_new_name_closes_the_session_and_drops_its_waiters(cluster, before, after):
    reload(cluster, team=before)
    full, client = connect(cluster, "full"), connect(cluster, "team")
    assert reply_to(cluster, full, b"b/1") == "G"
    client.send(acquire(b"b/1", wait=60))
    cluster.world.run(20 * MS)
    reload(cluster, team=after)
    client.send(acquire(b"b/2"))
    full.send(frames.encode_release(full.token(), b"b/1"))
    cluster.world.run(100 * MS)
    assert client.replies == [(frames.ERROR, 0, 0, 0, b"shutting_down")]
    assert len(cluster.leader.up.state.table.held) == 0
    assert connect(cluster, "team").session.rights == after


@pytest.mark.parametrize("named", [{}, {"new": Rights("new"), "team": Rights("team", (b"z",))}])
def test_a_handshake_in_progress_uses_the_reloaded_tokens(cluster, named):
    client = dial(cluster, "team")
    cluster.world.until(lambda: client.session)
    reload(cluster, **named)
    cluster.world.until(lambda: client.handshake.outcome)
    assert client.ready == bool(named)
    assert not named or client.session.rights == named["team"]


def test_no_configuration_gives_a_scoped_or_empty_token_full_rights(cluster):
    reload(cluster, full=(), team=TEAM)
    assert connect(cluster, "").handshake.outcome == "auth_failed"
    reload(cluster, full=("team ",), team=TEAM)
    assert [connect(cluster, token).session.rights for token in ("team", "team ")] == [TEAM, TEAM]


def test_deferred_and_leftover_requests_are_checked(cluster):
    full, client, machine = connect(cluster, "full"), connect(cluster, "team"), cluster.leader
    assert reply_to(cluster, full, b"c/1") == "G"
    release, clients = frames.encode_release(full.token(), b"c/1"), machine.up.clients

    def deferred():
        clients.requests.defer()
        machine.up.session_data(client.session, acquire(b"c/2") + release)
        clients.requests.serve()

    machine.call(deferred)
    cluster.world.run(50 * MS)
    assert client.opcodes() == "DD"
    assert [fields["token_name"] for _, event, fields in machine.lines if event == "request denied"] == [
        "team"
    ]
    client.close()
    machine.call(lambda: machine.up.session_rest(client.session, release))
    cluster.world.run(50 * MS)
    assert list(machine.up.state.table.held) == [b"c/1"]


def test_the_sessions_of_a_removed_secret_close_in_slices_and_their_grants_stay(cluster):
    reload(cluster, full=("full", "old"), team=TEAM)
    team = [connect(cluster, "team") for _ in range(CLOSE_SLICE + 5)]
    kept, old = connect(cluster, "full"), connect(cluster, "old")
    node = cluster.leader.up
    assert reply_to(cluster, team[-1], b"a/1") == "G"

    reload(cluster)
    reload(cluster)
    node.session_data(team[-1].session, acquire(b"a/2"))
    cluster.leader.end_iteration()
    assert sum(client.session.ended for client in (*team, old)) == CLOSE_SLICE
    assert node.clients.sessions.term_manager.keys.states == {}, (
        "the last session is open but no longer served"
    )
    cluster.world.run(20 * MS)
    assert {client.replies[-1][4] for client in team} == {b"auth_failed"}
    assert old.replies[-1][4] == b"shutting_down", "its client may have the other unnamed secret"
    assert not kept.closed
    assert node.clients.access.removed_sessions == 0
    assert [node.take_removed_count(), node.take_removed_count()] == [len(team) + 1, 0]
    assert list(node.state.table.held) == [b"a/1"]


@pytest.mark.parametrize(
    ("named", "closed"),
    [({"second": TEAM}, True), ({"stranger": Rights("team")}, True), ({"team": TEAM, "second": TEAM}, False)],
    ids=["rotation finished", "name reused", "rotation begun"],
)
def test_a_session_lasts_as_long_as_its_secret_and_not_its_name(cluster, named, closed):
    client = connect(cluster, "team")
    reload(cluster, **named)
    cluster.world.run(100 * MS)
    assert client.closed == closed


def test_inspection_at_a_follower_names_the_leader_and_keeps_the_session():
    cluster = formed()
    client = cluster.connect(cluster.followers[0])
    cluster.request(client, frames.encode_inspect(OWNER, b"key"), b"V")
    assert (client.opcodes(), client.closed) == ("VL", False)


def test_banner_reports_an_outage_but_not_an_election(cluster):
    def outage(machine):
        client = machine.connect()
        cluster.world.until(lambda: client.handshake.banner)
        return client.handshake.banner.leaderless

    survivor = cluster.followers[0]
    cluster.leader.kill()
    for _ in range(30):
        assert not outage(survivor)
        cluster.world.run(100 * MS)
    next(each for each in cluster.machines if each.node and each is not survivor).kill()
    cluster.world.run(4 * SECOND)
    assert outage(survivor)


def test_keep_alives_are_sent_in_slices(cluster):
    clients = [dial(cluster, "full") for _ in range((SCAN_SLICE + 20) * SCAN_TICKS)]
    cluster.world.run(10 * MS)
    machine, writes = cluster.leader, [0]
    write, end_iteration = machine.write, machine.end_iteration

    def counted(session, data):
        writes[-1] += 1
        write(session, data)

    machine.write, machine.end_iteration = counted, lambda: (end_iteration(), writes.append(0))
    cluster.world.run(3 * SECOND)
    assert max(writes) == SCAN_SLICE
    assert all(client.keepalives == 1 for client in clients)


def test_a_clock_sample_is_not_denied_and_locks_nothing(cluster):
    client = connect(cluster, "team")
    client.send(frames.encode_w(0, 1, 0, [b"c/1"], 0, 1, 1))
    assert reply_to(cluster, client, b"a/1") == "G"
    assert client.opcodes() == "G"
    assert list(cluster.leader.up.state.table.held) == [b"a/1"]
