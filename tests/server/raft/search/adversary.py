"""Chooses moves with a look at the logs, because blind faults seldom make them diverge over several terms."""

import random

from ticketing.server.raft.election import Role
from ticketing.server.raft.quorum import Vote, outcome

TACTICS_MAX = 36


class Adversary:
    """Each tactic yields a few moves, and sees the effect of one before it chooses the next."""

    def __init__(self, network, seed):
        self.network = network
        self.rng = random.Random(f"moves {seed}")

    def moves(self):
        rng = self.rng
        basic = {
            self.elect: 3,
            self.replicate: 4,
            self.propose: 1,
            self.share: 3,
            self.arrive: 2,
            self.fork: 0.7,
        }
        optional = {self.duel: 0.3, self.change: 1.5, self.join: 0.7, self.restart: 1, self.disturb: 1.5}
        # Each schedule has its own mix, since one kind of move can hide what another would show.
        weights = [weight * rng.choice((0.3, 1, 2)) for weight in basic.values()]
        weights += [weight * rng.choice((0, 0, 1, 2)) for weight in optional.values()]
        if rng.random() < 0.4:
            yield from self.fork()
        for tactic in rng.choices([*basic, *optional], weights, k=rng.randrange(TACTICS_MAX)):
            needs_leader = tactic in (self.replicate, self.propose, self.change, self.join)
            yield from self.elect() if needs_leader and not self.leaders() else tactic()
        # The check of progress is hardest in the middle of a change, or after a long gap.
        if ending := rng.choice((None, None, self.change, self.change, self.retire, self.gap)):
            yield from self.elect()
            yield from ending()

    # --- what it sees

    def raft(self, node):
        return self.network.nodes[node].raft

    def rank(self, node):
        return self.raft(node).last_term, self.raft(node).last_index

    def others(self, node):
        return [other for other in self.network.nodes if other != node]

    def some(self, node, *counts):
        others = self.others(node)
        return self.rng.sample(others, min(len(others), self.rng.choice(counts)))

    def leaders(self):
        return [node for node in self.network.nodes if self.raft(node).role is Role.LEADER]

    def newest_leader(self):
        return max(self.leaders() or self.network.nodes, key=lambda node: self.raft(node).term)

    def any_node(self):
        return self.rng.choice(list(self.network.nodes))

    def backers(self, node):
        """Return just enough members to elect this one, or None."""
        raft = self.raft(node)
        willing = [other for other in self.others(node) if self.rank(other) <= self.rank(node)]
        self.rng.shuffle(willing)
        willing.sort(key=lambda other: self.raft(other).role is Role.LEADER)
        votes = {raft.me: True}
        for count, other in enumerate(willing if raft.last_index else (), 1):
            votes[self.raft(other).me] = True
            if outcome(raft.configuration, votes) is Vote.WON:
                return willing[:count]
        return None

    # --- tactics

    def elect(self):
        """Often prefer the oldest log that can win."""
        nodes = self.rng.sample(list(self.network.nodes), len(self.network.nodes))
        if self.rng.random() < 0.4:
            nodes.sort(key=self.rank)
        for node in nodes:
            if self.raft(node).role is not Role.LEADER and (peers := self.backers(node)):
                yield "elect", node, peers if self.rng.random() < 0.6 else self.others(node)
                return

    def fork(self):
        """Let two leaders write at the same index, and the first return to spread its old entries (figure 3.7)."""
        yield from self.elect()
        first = self.newest_leader()
        yield "propose", first, self.rng.randrange(3), []
        yield from self.elect()
        yield "propose", (second := self.newest_leader()), self.rng.randrange(5), []
        yield "restart", first
        yield "elect", first, self.others(first)
        for peer in self.some(first, 1, 2):
            if overtaken := peer != second and self.rng.random() < 0.4:
                yield "share", second, peer, True
            yield "replicate", first, [peer], self.rng.choice((2, 2, 3))
            if self.rng.random() < 0.3:
                yield "restart", peer
            if overtaken:
                yield "arrive", peer, second, "tail", True
        yield from self.share()

    def duel(self):
        first = self.any_node()
        second, *peers = self.some(first, 9)
        for move in "nominate", "collect":
            yield move, first, peers
            yield move, second, peers

    def replicate(self):
        node = self.rng.choice(self.leaders())
        yield "replicate", node, self.some(node, 1, 1, 2, 3), self.rng.choice((1, 2, 2, 3, 9))

    def propose(self):
        node = self.rng.choice(self.leaders())
        yield "propose", node, self.rng.randint(1, 3), self.some(node, 0, 0, 2, 9)

    def gap(self):
        node = self.newest_leader()
        yield "replicate", node, self.others(node), 20
        yield "propose", node, self.rng.choice((2, 30)), self.some(node, 1, 2)

    def share(self):
        """Prefer an asker whose log conflicts, and of those one that has made a promise in its term."""
        nodes, rng = self.network.nodes, self.rng
        ranks = {node: self.rank(node) for node in nodes}
        pairs = [(node, asker) for node in nodes for asker in nodes if ranks[node] > ranks[asker]]
        conflicts = [
            pair for pair in pairs if not self.raft(pair[0])._replica.log.contains(*ranks[pair[1]][::-1])
        ]
        bound = [pair for pair in conflicts if nodes[pair[1]].acknowledged[0] > ranks[pair[0]][0]]
        if pairs:
            yield (
                "share",
                *rng.choice(rng.choice((bound or conflicts, bound, conflicts)) or pairs),
                rng.random() < 0.35,
            )

    def arrive(self):
        held, rng = self.network.held, self.rng
        awaited = [key for key in held if key[2] == "tail" and held[key].prospective > self.raft(key[1]).term]
        appends = [key for key in held if key[2].startswith(("Append", "Snapshot"))]
        if held:
            sender, target, kind = rng.choice(rng.choice((awaited, awaited, appends, ())) or list(held))
            yield "arrive", target, sender, kind, rng.random() < (0.9 if kind == "tail" else 0.2)

    def change(self):
        """Swap a voter or resize, and stop at any step."""
        node, rng = self.newest_leader(), self.rng
        yield "replicate", node, self.some(node, 2, 3, 9, 9), 20
        configuration = self.raft(node).configuration
        voters = rng.sample(configuration.voters, len(configuration.voters))
        members = [member.node_id for member in (*configuration.learners, *voters)]
        yield "reconfigure", node, members[: rng.choice((3, 5)) if len(members) >= 5 else 3]
        for peer in [*self.some(node, 9), *self.some(node, 9)][: rng.randint(1, 6)]:
            yield "replicate", node, [peer], rng.choice((2, 2, 4))

    def join(self):
        """Add a blank process and promote it at any stage. A deposed leader may have given its node id to another."""
        node, rng = self.newest_leader(), self.rng
        peers = self.others(node)
        yield "replicate", node, peers, 9
        yield "join" if len(peers) < 6 and rng.random() < 0.9 else "dismiss", node
        if len(peers) < 6 and rng.random() < 0.5:
            deposed, node = node, peers.pop(0)
            yield "elect", node, peers
            yield "replicate", node, peers, 9
            yield "join", node
            yield "read", deposed
        yield "replicate", node, peers, 9
        newest = max(self.network.nodes)
        if rng.random() < 0.6:
            yield "reconfigure", node, [newest, *self.some(newest, 2, 4)]
        for _ in range(rng.randrange(3)):
            yield "replicate", node, [newest], 5
        if rng.random() < 0.5:
            yield "restart", node
            yield "nominate", node, [newest]
            yield "nominate", newest, self.others(newest)

    def retire(self):
        """Let a leader remove itself, and be the only one that knows the final configuration."""
        node = self.newest_leader()
        yield "replicate", node, self.others(node), 20
        yield "reconfigure", node, self.some(node, 3)
        yield "replicate", node, self.others(node), 2
        if self.rng.random() < 0.7:
            yield "restart", node

    def restart(self):
        for node in self.some(self.newest_leader(), 1, 3):
            yield "restart", node

    def disturb(self):
        rng = self.rng
        node = rng.choice(self.leaders() or [self.any_node()])
        yield rng.choice(
            (
                ("read", node),
                ("read", node),
                ("transfer", node, self.any_node(), self.some(node, 0, 2, 9)),
                ("relink", node, self.any_node()),
                ("orphan", self.any_node()),
                ("forge", self.any_node()),
                ("storm", node, rng.choice((20, 200)), rng.choice((2, 20, 150))),
            )
        )
