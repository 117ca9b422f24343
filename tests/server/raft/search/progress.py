"""The end of each schedule: crash members, cut links, and require that a connected majority commits."""

import random
from itertools import combinations

from tests.server.raft.network import S
from tests.server.raft.search.observed import Reached
from ticketing.common.units import MS
from ticketing.server.raft.quorum import Vote, outcome

COMMITS_WITHIN_NS = 10 * S


def check_progress(network, seed, say):
    rng = random.Random(f"peace {seed}")
    network.heal()
    # With the longer delay, responses to one PreVote round arrive during the next.
    network.delay_ns, network.snapshots_fail = (MS, (20 if seed % 3 == 1 else 2) * MS), 0.0
    victims = rng.sample(network.running(), rng.choice((0, 1, *[len(network.nodes)] * 3)))
    for victim in [network.leader()] * (rng.random() < 0.8) + victims:
        if victim and _is_majority(network, [each for each in network.running() if each is not victim]):
            network.crash(victim.member)
    survivors = network.running()
    hubs = [each for each in survivors if _can_be_hub(network, each)]
    hub = (
        min(hubs, key=lambda each: (each.raft.last_index, rng.random()))
        if hubs and rng.random() < 0.8
        else None
    )
    if hub:
        network._events.clear()  # A message from a storm could change the logs that made it eligible.
        for one, other in combinations((each.member for each in survivors if each is not hub), 2):
            network.cut |= {(one, other), (other, one)}
        for each in survivors:
            each.timer_at = -1
            for member in network.processes:
                each.raft.snapshot_failed(member, each.now())
    say(
        f"peace for {[each.member.node_id for each in survivors]}"
        + f" through {hub and hub.member.node_id}" * bool(hub)
    )
    network.release()
    proposals = {}

    def committed():
        """A leader that votes has finished any change, and each member that it reaches has applied its proposal."""
        for leader in network.running():
            raft = leader.raft
            if (
                raft.own_term_committed
                and raft.me in raft.configuration.voters
                and not raft.configuration.joint
            ):
                index = proposals[raft.term] = proposals.get(raft.term) or network.propose(leader, b"peace")
                linked = [each for each in raft.configuration.members() if (raft.me, each) not in network.cut]
                if all(
                    0 < index <= each.raft.applied_index
                    for each in network.running()
                    if each.member in linked
                ):
                    return True
        return False

    deadline_ns = network.now + COMMITS_WITHIN_NS
    while not committed():
        assert network.now < deadline_ns, "a connected majority does not commit"
        network.run(20 * MS)
    network.reached[Reached.HUB] += bool(network.cut)


def _open_configurations(network):
    """Return the newest committed configuration, and all that may yet follow it."""
    index = max(network.configurations)
    later = [
        each.raft.configuration for each in network.nodes.values() if each.raft.configuration_index > index
    ]
    return [network.configurations[index], *later]


def _is_majority(network, processes):
    votes = {each.member: True for each in processes}
    return all(outcome(each, votes) is Vote.WON for each in _open_configurations(network))


def _can_be_hub(network, process):
    """Return whether this member must win if the others reach only it. `electable_from` promises no more."""
    raft, survivors = process.raft, [each.raft for each in network.running()]
    newest = max(survivors, key=lambda each: (each.last_term, each.last_index))
    votes = {each.me: True for each in survivors}
    missed = [each for index, each in network.configurations.items() if index > raft.last_index]
    return (
        # An uncommitted promotion may be lost, so it must vote with and without the open change.
        all(raft.me in each.voters for each in (_open_configurations(network)[0], newest.configuration))
        and all(outcome(each, votes) is Vote.WON for each in (raft.configuration, *missed))
        and raft.last_term == newest.last_term
        and raft.last_index >= max(map(_coming_base, survivors))
    )


def _coming_base(raft):
    """A follower that has delayed applying still compacts after its leader is gone."""
    log = raft._replica.log
    if raft.applied_index == raft.commit_index:
        return log.base_index
    return log.base_keeping(raft.commit_index, raft._replica.settings.log_keep_bytes)
