"""Decide which nodes may recover without the others, and when. See docs/internals/recovery.md#recovery-by-a-majority.

Invariant: the participants are a majority of a cover's roster, and none has a newer cover. Each has been silent for
the longest lease of their covers, and stays silent until it records the new domain.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

from ticketing import features
from ticketing.node.bootstrap.messages import REASON_MAX, Offer
from ticketing.node.bootstrap.state import BootstrapState, Cause
from ticketing.node.peers.handshake import LinkPeer
from ticketing.node.state_files import Cover, Roster, with_rate_margin
from ticketing.units import MS, SECOND

SILENCE_MIN_NS = 10 * SECOND
"""Leaves time for an election, a resume or a recovery by all nodes, even if leases are short."""
ATTEMPT_NS = 5 * SECOND
"""How long the other nodes leave a proposal undisturbed."""
OFFER_EVERY_NS = 250 * MS
OFFER_VALID_NS = 2 * SECOND


class Plan(NamedTuple):
    """A recovery that needs nothing but time."""

    roster: Roster
    offers: dict[str, Offer]
    """Those of the nodes that can take part, by name."""
    silence_ns: int
    """How long each participant must have been silent."""
    mark: int

    @property
    def participants(self) -> dict[str, Offer]:
        """The nodes that have been silent for long enough."""
        return {name: offer for name, offer in self.offers.items() if offer.silent_ns >= self.silence_ns}

    @property
    def waited_ns(self) -> int:
        """How long a majority has been silent."""
        return sorted((each.silent_ns for each in self.offers.values()), reverse=True)[len(self.roster) // 2]

    @property
    def remaining_ns(self) -> int:
        """The time until the participants are a majority."""
        return max(0, self.silence_ns - self.waited_ns)


def silence_needed_ns(lease_s: int) -> int:
    """Return how long a node must be silent to be sure that a lease of this length has expired on every clock."""
    return max(SILENCE_MIN_NS, with_rate_margin(lease_s * SECOND))


def plan_recovery(offers: Mapping[str, Offer], names: tuple[str, ...]) -> Plan | None:
    """Return the recovery that these offers allow for the configured nodes, if any."""
    covers: dict[str, Cover] = {name: each.cover for name, each in offers.items() if each.cover is not None}
    for base in sorted(covers.values(), key=lambda cover: cover.version, reverse=True):
        able = {
            name: offers[name]
            for name, cover in covers.items()
            if cover.version <= base.version
            and base.roster.get(name) == features.directory_of(offers[name].incarnation)
        }
        if set(base.roster) == set(names) and 2 * len(able) > len(base.roster):
            limits = [base, *(covers[name] for name in able)]
            mark = max(*(cover.mark for cover in limits), *(offer.mark for offer in able.values()))
            return Plan(base.roster, able, silence_needed_ns(max(cover.lease_s for cover in limits)), mark)
    return None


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
            self._process.send(peer, self._own(now_ns))

    def step(self, now_ns: int) -> None:
        """Repeat this node's offer, and withdraw it at once when it lapses."""
        process, sent = self._process, self._sent
        led = process.host.leader_alive()
        if led and sent is None:
            return
        if led or sent is None or now_ns >= self._next_ns or sent.since_ns != process.silent_since_ns:
            offer = self._own(now_ns)
            self._sent, self._next_ns = None if led else offer, now_ns + OFFER_EVERY_NS
            for peer in process.peers():
                if features.directory_of(peer.facts.incarnation):
                    process.send(peer, offer)

    def rival_under_way(self, now_ns: int) -> bool:
        """Return whether a peer has just begun to record a domain. A second proposal could make both fail."""
        current = (offer for offer, until_ns in self._received.values() if now_ns <= until_ns)
        return any(offer.recording and offer.silent_ns < ATTEMPT_NS for offer in current)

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
        since_ns = process.silent_since_ns
        return Offer(
            incarnation=process.incarnation,
            cover=host.cover(),
            mark=process.mark,
            since_ns=since_ns,
            silent_ns=max(0, now_ns - since_ns),
            first_token=host.first_token(),
            electable=host.electable(),
            recording=process.half_formed,
            obstacle="; ".join(process.own_obstacles(Cause.MAJORITY))[:REASON_MAX],
        )
