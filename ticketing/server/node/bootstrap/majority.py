"""Decide which nodes may recover without the others, and when. See design/recovery.md#recovery-by-a-majority.

Invariant: the participants are a majority of the roster in their newest cover. Each has been silent for the longest
lease of their covers, and stays silent until it records the new domain.
Invariant: a further offer never lengthens the wait.
"""

from collections.abc import Mapping
from itertools import combinations
from typing import NamedTuple

from ticketing.common.units import MS, SECOND
from ticketing.server.node import incarnation as features
from ticketing.server.node.bootstrap.messages import REASON_MAX, Offer
from ticketing.server.node.bootstrap.state import BootstrapState, Cause
from ticketing.server.node.peers.handshake import LinkPeer
from ticketing.server.node.state_files import Roster, with_rate_margin

SILENCE_MIN_NS = 10 * SECOND
"""The least age of an offer. It leaves time for an election, a resume or another proposal, even if leases are short."""
STAGGER_NS = SECOND
"""Each node leaves this much time to the one before it, because two proposals at once could both fail."""
OFFER_EVERY_NS = 250 * MS
OFFER_VALID_NS = 2 * SECOND


class Plan(NamedTuple):
    """A recovery that needs nothing but time."""

    roster: Roster
    participants: dict[str, Offer]
    """By node name, in configuration order."""
    remaining_ns: int
    """The time until every participant has been silent for long enough."""
    mark: int


def silence_needed_ns(lease_s: int) -> int:
    """Return how long a node must be silent to be sure that a lease of this length has expired on every clock."""
    return max(SILENCE_MIN_NS, with_rate_margin(lease_s * SECOND))


def plan_recovery(offers: Mapping[str, Offer], names: tuple[str, ...]) -> Plan | None:
    """Return the soonest recovery that these offers allow for the configured nodes, if any.

    A node that would lengthen the wait is left out, as if it were still away. It joins afterwards.
    """
    covers = {name: each.cover for name, each in offers.items() if each.cover is not None}
    plans = []
    for size in range(len(names) // 2 + 1, len(covers) + 1):
        for group in combinations(covers, size):
            roster = max((covers[name] for name in group), key=lambda cover: cover.version).roster
            listed = {
                name for name in covers if roster.get(name) == features.directory_of(offers[name].incarnation)
            }
            if set(roster) == set(names) and listed.issuperset(group):
                needed_ns = silence_needed_ns(max(covers[name].lease_s for name in group))
                remaining_ns = max(_remaining_ns(offers[name], needed_ns) for name in group)
                mark = max(max(covers[name].mark, offers[name].mark) for name in listed)
                plans.append(Plan(roster, {name: offers[name] for name in group}, remaining_ns, mark))
    return min(plans, key=lambda plan: (plan.remaining_ns, -len(plan.participants)), default=None)


def _remaining_ns(offer: Offer, needed_ns: int) -> int:
    return max(0, needed_ns - offer.silent_ns, SILENCE_MIN_NS - offer.age_ns)


class Offers:
    """Exchanges offers while there is no leader. They take the place of a proposal's first round."""

    def __init__(self, process: BootstrapState) -> None:
        self._process = process
        self._received: dict[str, tuple[Offer, int]] = {}
        """Each node's latest offer, and when it expires."""
        self._sent: Offer | None = None
        """The last offer since this process had a leader."""
        self._next_ns = 0

    def receive(self, peer: LinkPeer, offer: Offer, now_ns: int) -> None:
        """Keep a peer's offer. A member of an earlier domain gets a response, from which it learns of this one."""
        self._received[peer.place] = offer, now_ns + OFFER_VALID_NS
        self._process.output.domain_seen = offer.first_token
        if 0 < offer.first_token < self._process.host.first_token():
            self.send_to(peer, now_ns)

    def replaces_earlier(self, peer: LinkPeer, offer: Offer) -> bool:
        """Return whether a peer has helped a leader or a proposal since the last offer that `receive` got."""
        earlier, _ = self._received.get(peer.place, (offer, 0))
        return earlier.incarnation == offer.incarnation and earlier.since_ns != offer.since_ns

    def send_to(self, peer: LinkPeer, now_ns: int) -> None:
        """Send this node's offer out of turn, if the peer can read it."""
        if features.directory_of(peer.facts.incarnation):
            self._process.send(peer, self._own(now_ns))

    def step(self, now_ns: int) -> None:
        """Repeat this node's offer, and withdraw it at once when it lapses."""
        process, sent = self._process, self._sent
        led = process.host.leader_alive()
        if led and sent is None:
            return
        if led or sent is None or now_ns >= self._next_ns or sent.since_ns != process.offered_since_ns:
            offer = self._own(now_ns)
            self._sent, self._next_ns = None if led else offer, now_ns + OFFER_EVERY_NS
            for peer in process.peers():
                if features.directory_of(peer.facts.incarnation):
                    process.send(peer, offer)

    def rival_under_way(self, now_ns: int) -> bool:
        """Return whether a peer has just begun to record a domain. A second proposal could make both fail."""
        current = (offer for offer, until_ns in self._received.values() if now_ns <= until_ns)
        return any(offer.recording and offer.age_ns < SILENCE_MIN_NS for offer in current)

    def turn_ns(self, name: str) -> int:
        """Return how long a node waits before it proposes a plan that is ready."""
        return self._process.settings.names.index(name) * STAGGER_NS

    def is_sooner_than(self, wait_ns: int, now_ns: int) -> bool:
        """Return whether a majority would serve before a recovery by all nodes that has this quarantine.

        All nodes win a close call, because none of them has to rejoin then. They never race a majority that is ready.
        """
        plan = self.survey(now_ns)[0]
        if plan is None:
            return False
        proposal_ns = plan.remaining_ns + min(map(self.turn_ns, plan.participants))
        return not plan.remaining_ns or proposal_ns + STAGGER_NS < wait_ns

    def must_decline(self, proposer: LinkPeer, now_ns: int) -> bool:
        """Return whether to decline a recovery by all nodes, because a majority is well into its wait.

        A proposer that exchanges offers compares the two waits itself.
        """
        offer, _ = self._received.get(proposer.place, (None, 0))
        if offer is not None and offer.incarnation == proposer.facts.incarnation:
            return False
        plan = self.survey(now_ns)[0]
        return plan is not None and all(each.age_ns >= SILENCE_MIN_NS for each in plan.participants.values())

    def survey(self, now_ns: int) -> tuple[Plan | None, list[str]]:
        """Return the recovery that is possible now, if any, and the obstacles, each as `node: reason`."""
        process, offers, obstacles = self._process, {}, []
        for name in process.settings.names:
            offer = self._own(now_ns) if name == process.settings.place else self._offer_of(name, now_ns)
            if isinstance(offer, str):
                obstacles.append(offer)
            elif offer.obstacle:
                obstacles.append(f"{name}: {offer.obstacle}")
            else:
                offers[name] = offer
        majority = len(process.settings.names) // 2 + 1
        domains = [offer.first_token for offer in offers.values()]
        if any(each.electable and domains.count(each.first_token) >= majority for each in offers.values()):
            return None, ["all nodes: a majority still has the locks and can elect a leader"]
        plan = plan_recovery(offers, process.settings.names)
        if plan is None and len(offers) >= majority:
            obstacles.append("all nodes: the outage interrupted a change of nodes, versions or recover_with")
        return plan, obstacles

    def _offer_of(self, name: str, now_ns: int) -> Offer | str:
        """Return the current offer of a peer, or why it has none."""
        if obstacles := self._process.link_obstacles(name, Cause.MAJORITY):
            return obstacles[0]
        peer = self._process.peer(name)
        offer, until_ns = self._received.get(name, (None, 0))
        if peer is None or offer is None or offer.incarnation != peer.facts.incarnation or now_ns > until_ns:
            return f"{name}: has not offered to recover"
        return offer

    def _own(self, now_ns: int) -> Offer:
        process, host = self._process, self._process.host
        since_ns = process.offered_since_ns
        return Offer(
            incarnation=process.incarnation,
            cover=host.cover(),
            mark=process.mark,
            since_ns=since_ns,
            age_ns=max(0, now_ns - since_ns),
            first_token=host.first_token(),
            electable=host.electable(),
            recording=process.half_formed and not host.disk_fault(),
            obstacle="; ".join(process.own_obstacles(Cause.MAJORITY))[:REASON_MAX],
            silent_ns=max(0, now_ns - process.silent_since_ns),
        )
