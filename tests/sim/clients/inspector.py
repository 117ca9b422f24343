"""A client that inspects and watches keys on every node, including leaders that have been deposed."""

import itertools
from typing import NamedTuple

from tests.sim.clients.lock_client import KEYS
from tests.sim.clients.session import Session
from tests.sim.network import End
from tests.sim.world import MS, Violation
from ticketing.protocol import frames
from ticketing.protocol.handshake import READY
from ticketing.protocol.inspection import KeyInfo, parse_state
lazy from tests.sim.scenario import Scenario

INSPECT_EVERY = 10
"""One seed in this many has an inspector. The others stay free of its barriers, which send every batch early."""


class Question(NamedTuple):
    """What was true when an `I` was sent."""

    domain_id: str
    term: int
    """The newest term that had a leader."""
    next_token: int
    holders: set[int]
    """The key's fencing tokens in the newest applied state."""


class Inspector:
    """Asks until the healing phase, and checks that no reply is older than its request."""

    name = "inspector"

    def __init__(self, scenario: Scenario) -> None:
        self._scenario = scenario
        self._world, self._network = scenario.world, scenario.network
        self._keys = [
            *KEYS,
            b"pool",
            *(b"%b-%d" % (scenario.behaviour.prefix, number) for number in range(2)),
        ]
        self._sessions: dict[str, Session] = {}
        self._open: dict[int, Question] = {}
        self._versions: dict[bytes, int] = {}
        self._next_id = itertools.count(1).__next__
        self._world.after(MS, self._act)

    def _act(self) -> None:
        if self._scenario.healing:
            return
        self._world.after(self._world.between(10 * MS, 150 * MS), self._act)
        for machine in self._scenario.machines.values():
            address = machine.spec.client
            session = self._sessions.get(address)
            if session is None:
                session = self._sessions[address] = Session(0, address)
                session.end = self._network.dial(self, self.name, address, machine.name, "client")
                session.end.io = session
            elif session.ready:
                self._ask(session.end)

    def _ask(self, end: End) -> None:
        own = end.other.host.node.state
        domain = own and self._scenario.invariants.domains.get(own.domain.domain_id)
        if not domain:
            return
        states = (process.node.state for process in self._scenario.running())
        same = (state for state in states if state and state.domain.domain_id == own.domain.domain_id)
        table = max((own, *same), key=lambda state: state.applied_index).table
        key, ident = self._world.rng.choice(self._keys), self._next_id()
        holders = {held.token for held in table.held.values() if table.held.find(key, held.token)}
        term = max(domain.leaders, default=0)
        self._open[ident] = Question(own.domain.domain_id, term, table.next_token, holders)
        version = self._versions.get(key, 0) if self._world.chance(0.3) else frames.AT_ONCE
        self._network.send(end, frames.encode_inspect(ident, key, version, frames.READS_WEIGHTS))

    def _check(self, end: End, question: Question, info: KeyInfo) -> None:
        process, domain = end.other.host, self._scenario.invariants.domains[question.domain_id]
        if process.node.local.domain_id != question.domain_id:
            return  # The node has left the domain since, so its member id is gone.
        if process.node.member not in (
            leader for term, leader in domain.leaders.items() if term >= question.term
        ):
            raise Violation(
                "a deposed leader answers no inspection", f"{process.name} in term {question.term}"
            )
        if info.in_use != sum(holder.weight for holder in info.holders):
            raise Violation("an inspection adds up", f"{process.name}: {info}")
        for holder in info.holders:
            if holder.token < question.next_token and holder.token not in question.holders:
                raise Violation("an inspection shows no ended grant", f"{process.name}: {info}")

    # --- the network's callbacks

    def connected(self, end: End) -> None:
        pass

    def refused(self, end: End, *, by_host: bool) -> None:
        del self._sessions[end.io.address]

    def lost(self, end: End, *, by_timeout: bool) -> None:
        del self._sessions[end.io.address]

    def arrived(self, end: End, data: bytes) -> None:
        session = end.io
        if (handshake := session.handshake) is not None:
            if answer := handshake.feed(data):
                self._network.send(end, answer)
            if handshake.outcome != READY:
                return
            session.handshake, data = None, handshake.rest
        for opcode, _token, ident, _waited_ms, text in session.decoder.feed(data):
            if opcode not in (frames.STATE, frames.NOT_LEADING, frames.BUSY):
                continue
            if ident not in self._open:
                raise Violation("uncorrelated reply", f"{self.name}: {chr(opcode)} {ident}")
            question = self._open.pop(ident)
            if opcode == frames.STATE:
                info = parse_state(text)
                self._versions[info.key] = info.version
                self._check(end, question, info)
        if session.decoder.problem is not None:
            raise Violation("malformed reply", f"{self.name}: {session.decoder.detail}")
