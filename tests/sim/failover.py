"""The last phase of some runs: change the leader under some queues, and check that their order survives."""

from tests.sim.call_order import start_calls_together
from tests.sim.history.calls import Call
from tests.sim.large_waiter import send_a_large_call_into_a_stream
from tests.sim.lost_clients import freeze_waiting_clients
from tests.sim.world import MS, S, Violation
from ticketing.protocol.fields import SHARED
from ticketing.server.node.leader.summaries import ReceivedSummary

KEY = b"queue"
PERMITS = 4


def change_leader_under_a_queue(scenario) -> None:
    world, rng = scenario.world, scenario.world.rng
    clients = [scenario.new_lock_client() for _ in range(3)]
    # The fault phase may have left dead links and stale clock samples.
    world.run(world.now + 4 * S)
    freeze_waiting_clients(scenario, clients)
    if scenario.swarm.weights:
        send_a_large_call_into_a_stream(scenario, clients)
    if not _all_nodes_vote(scenario):
        return  # A late stop is in progress, so losing the leader too could lose the majority.
    limit = rng.choice((0, 0, 1))

    def call(**options) -> Call:
        keys = (KEY,) if limit else rng.choice(((KEY,), (KEY,), (b"other", KEY)))
        return Call(keys, limit, lease=30, **options)

    holder = clients[0].start(call(hold_ns=None))
    scenario.until(lambda: holder.token, 5 * S)
    waiters = []
    for _ in range(8):
        waiters.append(rng.choice(clients).start(call()))
        world.run(world.now + 20 * MS)
    outer, blocked = _queue_on_a_key_with_room(scenario, clients)
    summarised = world.chance(0.7)
    if not summarised:
        _lose_the_summaries(scenario)
    slow = rng.choice(clients)
    slow.freeze()
    old = scenario.leader()
    how = rng.choice(("transfer", "stop", "kill", "partition"))
    for client in clients:
        # A client that hangs up before the old leader steps down has left its queue, so no pause waits for it.
        client.patient = how in ("transfer", "stop")
    _depose(scenario, old, how)
    deadline_ns = world.now + 10 * S
    while world.now < deadline_ns and not _serves_instead(scenario.leader(), old):
        world.run(world.now + MS)
    world.after(world.between(0, 80 * MS), slow.thaw)
    # The release and two newcomers race with the returning waiters. The second newcomer finds room on its key.
    nested = _nest(scenario, clients, outer, blocked[0])
    clients[0].release(holder)
    waiters.append(clients[0].start(call()))
    if summarised:
        blocked.append(rng.choice(clients).start(Call(blocked[-1].keys, blocked[-1].limit, lease=30)))
    world.after(S, lambda: clients[0].release(holder))  # The first release may have gone to the old leader.
    scenario.until(lambda: nested.outcome, 5 * S)
    if not nested.token:
        raise Violation(
            "a holder passes the waiter that waits for it", f"{how}: {nested} behind {blocked[0]}"
        )
    clients[0].release(outer)
    scenario.until(lambda: all(one.outcome for one in (*waiters, *blocked)), 15 * S)
    for calls in waiters, blocked:
        if how == "partition" and not calls[-1].outcome and (granted := [one for one in calls if one.token]):
            # Unlike the libraries, this client does not repeat a release that went to the deposed leader.
            clients[0].release(granted[-1])
            scenario.until(lambda calls=calls: calls[-1].outcome, 5 * S)
    for calls in (holder, *waiters), (outer, nested, *blocked):
        tokens = [one.token for one in calls]
        if 0 in tokens or tokens != sorted(tokens):
            order = [(one.outcome, one.token and one.token - tokens[0]) for one in calls]
            raise Violation("queue order across leaders", f"{how}: {order}")
    start_calls_together(scenario, clients[1])


def _depose(scenario, old, how: str) -> None:
    scenario.world.say(old.name, "leader change", how)
    if how == "transfer":
        old.call(lambda: old.node.transfer(None))
    elif how == "stop":
        old.stop()
    elif how == "kill":
        old.kill(power=False)
    else:
        for other in scenario.machines:
            scenario.network.cut(old.machine, other)
            scenario.network.cut(other, old.machine)


def _queue_on_a_key_with_room(scenario, clients) -> tuple[Call, list[Call]]:
    """Return a holder, and in order the calls that wait for it although all but the first would fit."""
    world, rng = scenario.world, scenario.world.rng
    limit = rng.choice((0, SHARED, PERMITS, PERMITS) if scenario.swarm.weights else (0, SHARED))
    outer = clients[0].start(Call((b"order",), limit, lease=30, hold_ns=None))
    unrelated = clients[1].start(Call((b"unrelated",), lease=30, hold_ns=None))
    scenario.until(lambda: outer.token and unrelated.token, 5 * S)
    if limit == PERMITS:
        blocked = [Call((b"order",), limit, weight=PERMITS, lease=30)]
    else:
        blocked = [Call((b"order",) if limit else (b"order", b"stock"), lease=30)]
    blocked += [
        Call(blocked[0].keys[-1:], limit, lease=30, holds=holds) for holds in ((), (unrelated.token,))
    ]
    for call in blocked:
        rng.choice(clients).start(call)
        world.run(world.now + 20 * MS)
    return outer, blocked


def _lose_the_summaries(scenario) -> None:
    """Send no summaries, so that the next leader must guess which keys had waiters."""
    sender = scenario.leader().node.leadership.summaries
    sender._linked, sender._informed = list, set()
    scenario.world.run(scenario.world.now + 120 * MS)  # The guess takes a younger call for a new request.
    for process in scenario.running():
        process.node.leadership._inherited = ReceivedSummary()


def _nest(scenario, clients, outer: Call, first: Call) -> Call:
    """Start a call of the holder `outer` on the key that `first` keeps from everybody else."""
    nested = Call(first.keys[-1:], outer.limit, lease=30, holds=(outer.token,))
    scenario.world.after(scenario.world.rng.choice((0, 500 * MS)), lambda: clients[0].start(nested))
    return nested


def _all_nodes_vote(scenario) -> bool:
    leader = scenario.leader()
    if leader is None or leader.node.raft.configuration.joint:
        return False
    alive = {one.node.raft.me for one in scenario.running() if one.node.raft and not one.stopping}
    return alive.issuperset(leader.node.raft.configuration.voters)


def _serves_instead(leader, old) -> bool:
    return leader not in (None, old) and leader.node.leadership.serving is not None
