"""Admin commands on whole nodes."""

from typing import Any

import msgspec
import pytest

from tests.server.node.fake_shell import OWNER, Machine, VirtualCluster, formed
from ticketing.common.units import MS, SECOND
from ticketing.protocol import frames
from ticketing.server.node.errors import CannotError
from ticketing.server.node.settings import OperatorCommand


def audits(machine: Machine, event: str) -> list[dict[str, object]]:
    return [fields for level, name, fields in machine.lines if (level, name) == ("audit", event)]


def revoke(
    cluster: VirtualCluster, key: bytes, token: int, command_id: str = "one"
) -> list[dict[str, Any] | None]:
    results: list[dict[str, Any] | None] = []
    machine = cluster.leader
    machine.call(
        lambda: machine.up.operations.revoke(
            key, token, command_id=command_id, who="ana", why="stuck", done=results.append
        )
    )
    cluster.world.run(200 * MS)
    return results


class TestRevoke:
    def test_revokes_the_grant_and_audits_on_every_node(self) -> None:
        cluster = formed()
        client = cluster.connect(cluster.leader)
        client.send(frames.encode_q(9, 60, OWNER, b"k") + frames.encode_q(99, 60, OWNER + 1, b"k"))
        cluster.world.run(100 * MS)
        token = client.token()
        assert revoke(cluster, b"k", token) == [{"revoked": True, "next_token": str(token + 1)}]
        assert [reply[1] for reply in client.replies_with(frames.GRANTED_WAITED)] == [token, token + 1]
        for machine in cluster.machines:
            (line,) = audits(machine, "lock revoked")
            assert (line["who"], line["why"], line["key"]) == ("ana", "stuck", "k")
            assert (line["token"], line["owner"]) == (str(token), str(OWNER))

    def test_stale_token_revokes_nothing(self) -> None:
        cluster = formed()
        assert revoke(cluster, b"k", 77) == [{"revoked": False, "next_token": None}]
        assert audits(cluster.leader, "lock revoked") == []

    def test_id_is_idempotent_across_leaders(self) -> None:
        cluster = formed()
        client = cluster.connect(cluster.leader)
        client.send(frames.encode_q(9, 60, OWNER, b"k"))
        cluster.world.run(100 * MS)
        token = client.token()
        revoke(cluster, b"k", token)
        cluster.leader.kill()
        cluster.world.until(lambda: len(cluster.serving()) == 1)
        assert revoke(cluster, b"k", token) == [{"revoked": None, "repeated": True}]

    def test_reused_id_is_refused(self) -> None:
        cluster = formed()
        client = cluster.connect(cluster.leader)
        revoke(cluster, b"other", 5)
        client.send(frames.encode_q(9, 60, OWNER, b"k"))
        cluster.world.run(100 * MS)
        leader = cluster.leader
        with pytest.raises(CannotError) as refused:
            leader.up.operations.revoke(
                b"k", client.token(), command_id="one", who="", why="", done=lambda _answer: None
            )
        leader.end_iteration()
        assert refused.value.code == "id_used"

    def test_lost_leadership_leaves_the_outcome_unknown(self) -> None:
        cluster = formed()
        client = cluster.connect(cluster.leader)
        client.send(frames.encode_q(9, 60, OWNER, b"k"))
        cluster.world.run(100 * MS)
        leader = cluster.leader
        leader.cut = True
        assert revoke(cluster, b"k", client.token()) == []
        results: list[dict[str, Any] | None] = []
        leader.call(
            lambda: leader.up.operations.revoke(
                b"k", client.token(), command_id="two", who="", why="", done=results.append
            )
        )
        cluster.world.run(2 * SECOND)
        assert results == [None]


def replace(cluster: VirtualCluster, place: str, command_id: str = "r1", **more: Any) -> dict[str, Any]:
    leader = cluster.leader
    try:
        return leader.up.operations.replace(place, command_id=command_id, who="ana", why="new host", **more)
    finally:
        leader.end_iteration()


class TestReplace:
    def test_process_with_the_command_replaces_a_live_voter(self) -> None:
        cluster = formed()
        leader, old = cluster.leader, cluster.followers[0]
        change = replace(cluster, old.spec.name)["change"]
        assert (change["place"], change["state"], change["command_id"]) == (old.spec.name, "announced", "r1")
        assert leader.up.reports.members()["changes"] == [change]
        fresh = self.newcomer(cluster, old, "r1")
        cluster.world.until(lambda: old.stopped is not None)
        assert old.stopped is not None
        assert old.stopped[0] == 12
        cluster.world.until(lambda: leader.up.reports.members()["changes"] == [])
        voters = leader.up.reports.members()["members"]
        assert {member["node_id"] for member in voters} == {"4", *(n for n in "123" if n != self.number(old))}
        assert fresh.disk.get("replace.json") is None
        (line,) = audits(leader, "replacement announced")
        assert (line["who"], line["why"], line["of"]) == ("ana", "new host", old.spec.name)

    @staticmethod
    def number(machine: Machine) -> str:
        return str("abc".index(machine.spec.name) + 1)

    @staticmethod
    def newcomer(cluster: VirtualCluster, old: Machine, command_id: str) -> Machine:
        """Start a replacement process on another host."""
        place = old.spec._replace(client="n:5225", peer="n:6225", admin="n:7225")
        places = tuple(place if known.name == place.name else known for known in old.settings.places)
        settings = msgspec.structs.replace(
            old.settings,
            places=places,
            permit="",
            operator_command=OperatorCommand(command_id=command_id, who="ana", why="new host"),
        )
        fresh = Machine(cluster.world, settings, 77)
        fresh.disk["replace.json"] = b"{}"
        cluster.machines.append(fresh)
        fresh.start()
        return fresh

    def test_undone_command_is_refused(self) -> None:
        cluster = formed()
        old = cluster.followers[0]
        replace(cluster, old.spec.name)
        leader = cluster.leader
        assert leader.up.operations.undo(old.spec.name, command_id="", who="ana", why="no") == {
            "undone": True
        }
        leader.end_iteration()
        cluster.world.run(200 * MS)
        assert leader.up.reports.members()["changes"] == []
        fresh = self.newcomer(cluster, old, "r1")
        cluster.world.until(lambda: fresh.stopped is not None)
        assert fresh.stopped is not None
        assert fresh.stopped[0] == 12
        assert old.stopped is None
        with pytest.raises(CannotError, match="undone"):
            replace(cluster, old.spec.name)

    def test_undo_by_id_works_under_another_leader(self) -> None:
        cluster = formed()
        old = cluster.followers[0]
        leader = cluster.leader
        with pytest.raises(CannotError) as refused:
            leader.up.operations.undo(old.spec.name, command_id="", who="", why="")
        assert refused.value.code == "no_undo"
        assert leader.up.operations.undo(old.spec.name, command_id="r9", who="", why="") == {"undone": True}
        leader.end_iteration()
        cluster.world.run(200 * MS)
        assert leader.up.state is not None
        assert leader.up.state.members.undone == ("r9",)

    def test_refused_while_another_voter_is_missing(self) -> None:
        cluster = formed()
        lost, other = cluster.followers
        lost.kill()
        cluster.world.run(3 * SECOND)
        with pytest.raises(CannotError, match=f"{lost.spec.name} is not responding") as refused:
            replace(cluster, other.spec.name)
        assert refused.value.code == "no_replace"
        assert replace(cluster, lost.spec.name)["change"]["state"] == "announced"

    def test_unknown_node_and_used_addresses_are_refused(self) -> None:
        cluster = formed()
        first, second = cluster.followers
        with pytest.raises(CannotError) as refused:
            replace(cluster, "z")
        assert refused.value.code == "not_found"
        with pytest.raises(CannotError, match=f"^{second.spec.name} uses"):
            replace(cluster, first.spec.name, addresses=(second.spec.client,))

    def test_needs_the_leader(self) -> None:
        cluster = formed()
        follower = cluster.followers[0]
        with pytest.raises(CannotError) as refused:
            follower.up.operations.replace("a", command_id="r", who="", why="")
        follower.end_iteration()
        assert refused.value.code == "not_leader"

    def test_a_standalone_node_has_nothing_to_replace(self) -> None:
        cluster = formed(1)
        with pytest.raises(CannotError, match="standalone"):
            replace(cluster, "a")


class TestStopping:
    def test_can_stop_approves_nothing(self) -> None:
        cluster = formed()
        cluster.world.run(2 * SECOND)
        operations = cluster.leader.up.operations
        for machine in cluster.machines * 2:
            assert operations.can_stop(machine.spec.name) == {
                "can_stop": True,
                "reason": None,
                "redundancy_after": 0,
            }

    def test_needed_voter_cannot_stop(self) -> None:
        cluster = formed()
        cluster.world.run(2 * SECOND)
        lost, other = cluster.followers
        lost.kill()
        cluster.world.run(3 * SECOND)
        operations = cluster.leader.up.operations
        for machine in (other, cluster.leader):
            answer = operations.can_stop(machine.spec.name)
            assert answer["can_stop"] is False
            assert "1 of 3 voters" in answer["reason"]
            assert answer["redundancy_after"] == -1

    @staticmethod
    def leave(machine: Machine) -> list[tuple[bool, str]]:
        results: list[tuple[bool, str]] = []
        machine.call(
            lambda: machine.up.operations.leave(None, lambda approved, why: results.append((approved, why)))
        )
        return results

    @pytest.mark.parametrize("who", ["leader", "follower"])
    @pytest.mark.parametrize("led_for_ns", [0, 2 * SECOND])
    def test_approved_node_stops(self, who: str, led_for_ns: int) -> None:
        cluster = formed()
        cluster.world.run(led_for_ns)
        machine = cluster.leader if who == "leader" else cluster.followers[0]
        results = self.leave(machine)
        cluster.world.until(lambda: machine.stopped is not None)
        assert [approved for approved, _ in results] == [True]
        assert machine.stopped is not None
        assert machine.stopped[0] == 0

    @pytest.mark.costly
    def test_refused_node_keeps_running(self) -> None:
        cluster = formed()
        cluster.world.run(2 * SECOND)
        lost, stays = cluster.followers
        lost.kill()
        cluster.world.run(3 * SECOND)
        results = self.leave(stays)
        cluster.world.until(lambda: bool(results))
        ((approved, why),) = results
        assert not approved
        assert "voters would remain" in why
        cluster.world.run(30 * SECOND)
        assert stays.stopped is None
        assert not stays.up.shutdown.stopping
        assert not stays.up.clients.stopping
        client = cluster.connect(stays)
        assert client.ready

    def test_refused_leader_keeps_leadership(self) -> None:
        cluster = formed()
        cluster.world.run(2 * SECOND)
        leader = cluster.leader
        cluster.followers[0].kill()
        cluster.world.run(3 * SECOND)
        term = leader.up.raft.term if leader.up.raft is not None else 0
        results = self.leave(leader)
        cluster.world.run(100 * MS)
        ((approved, why),) = results
        assert not approved
        assert "voters would remain" in why
        cluster.world.run(10 * SECOND)
        assert cluster.serving() == [leader]
        assert leader.up.raft is not None
        assert leader.up.raft.term == term

    @pytest.mark.costly
    def test_signal_during_a_stop_request_does_not_force_it(self) -> None:
        cluster = formed()
        cluster.world.run(2 * SECOND)
        lost, stops = cluster.followers
        lost.kill()
        cluster.world.run(3 * SECOND)
        self.leave(stops)
        cluster.world.run(SECOND)
        stops.call(stops.up.begin_stop)
        cluster.world.run(10 * SECOND)
        assert stops.stopped is None, "the signal starts the full stop timeout"
        cluster.world.until(lambda: stops.stopped is not None)

    def test_wrong_node_redirects(self) -> None:
        cluster = formed()
        with pytest.raises(CannotError) as refused:
            cluster.machines[0].up.operations.leave("b", lambda *_: None)
        cluster.machines[0].end_iteration()
        assert refused.value.code == "other_place"
        assert refused.value.node == {"place": "b", "client": "b:5225", "admin": "b:7225"}

    def test_forced_stop_needs_no_approval(self) -> None:
        cluster = formed()
        machine = cluster.followers[0]
        machine.call(lambda: machine.up.operations.stop_at_once(None))
        cluster.world.until(lambda: machine.stopped is not None)
        assert machine.stopped == (0, "stopped at once")


def test_transfer_goes_to_the_named_node() -> None:
    cluster = formed()
    leader, target = cluster.leader, cluster.followers[0]
    with pytest.raises(CannotError) as refused:
        leader.up.operations.transfer("z")
    leader.end_iteration()
    assert refused.value.code == "no_transfer"
    leader.call(lambda: leader.up.operations.transfer(target.spec.name))
    cluster.world.until(lambda: cluster.serving() == [target])
