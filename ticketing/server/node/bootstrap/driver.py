"""Connect the bootstrap protocol to the node's links, clocks and disk."""

from collections.abc import Callable
from functools import partial

from ticketing.common.units import MS
from ticketing.server.node.bootstrap.covers import roster_of
from ticketing.server.node.bootstrap.journal import LeaseJournal
from ticketing.server.node.bootstrap.messages import decode_bootstrap, encode_bootstrap
from ticketing.server.node.bootstrap.participant import Bootstrap
from ticketing.server.node.bootstrap.records import DomainRecords
from ticketing.server.node.bootstrap.state import takes_part
from ticketing.server.node.clock.gate import ClockGate, read_together
from ticketing.server.node.peers.framing import PeerKind
from ticketing.server.node.peers.handshake import LinkPeer
from ticketing.server.node.peers.links import Peers
from ticketing.server.node.shell import Shell
from ticketing.server.node.state.initial import InitialState, first_token, standalone_initial_state
from ticketing.server.node.state.local import LocalProcess
from ticketing.server.node.state_files import Cover, LeaseBound
from ticketing.server.raft.quorum import Vote, outcome


class BootstrapDriver:
    """Feeds `Bootstrap` its inputs and executes its output. It is also the protocol's `BootstrapHost`."""

    def __init__(
        self,
        local: LocalProcess,
        shell: Shell,
        peers: Peers,
        clock: ClockGate,
        records: DomainRecords,
        journal: LeaseJournal,
        *,
        on_recording: Callable[[InitialState], None],
        on_formed: Callable[[InitialState, int], None],
        start_over: Callable[[str], None],
    ) -> None:
        """`on_recording` must leave the current domain. `on_formed` must make this process a member."""
        self._local, self._shell = local, shell
        self._peers = peers
        self._clock = clock
        self._records = records
        self._journal = journal
        self._on_recording = on_recording
        self._on_formed = on_formed
        self._start_over = start_over
        self._standalone_recorded = False
        self.protocol = Bootstrap(local.settings, local.incarnation, self, shell.elapsed_ns())

    def random_bytes(self, count: int) -> bytes:
        """Return bytes from the system's random source."""
        return self._shell.random_bytes(count)

    def clock_within(self, name: str) -> bool | None:
        """Return whether a node's wall clock is within Δ of ours, or None if that is unknown."""
        for peer in self._peers.reachable():
            if peer.place == name and takes_part(peer, self._local.settings):
                now_ns, wall_ns = read_together(self._shell.elapsed_ns, self._shell.wall_ns)
                return self._clock.within_delta(peer.facts.incarnation, now_ns, wall_ns)
        return None

    def clock_approved(self) -> bool:
        """Return whether the configured chrony check allows a fencing token from this node's wall clock."""
        return self._clock.may_date_tokens(*read_together(self._shell.elapsed_ns, self._shell.wall_ns))

    def leader_alive(self) -> bool:
        """Return whether this process is a leader or knows a live one."""
        return self._local.member is not None and self._local.member.raft.leader is not None

    def resuming(self) -> bool:
        """Return whether this process has resumed, and has not known a leader since."""
        return self._local.member is not None and bool(self._local.member.resumed_term)

    def electable(self) -> bool:
        """Return whether this process and its linked peers are a majority of the voters that it knows."""
        if self._local.member is None:
            return False
        raft = self._local.member.raft
        votes = {
            each: each == raft.me or self._peers.linked(each.incarnation)
            for each in raft.configuration.members()
        }
        return outcome(raft.configuration, votes) is Vote.WON

    def ready_to_join(self, now_ns: int) -> bool:
        """Return whether this process should ask a running domain to admit it now."""
        if not self.protocol.should_join:
            return False
        domains = [peer.domain for peer in self._peers.reachable()]
        # A recovery has announced this process already. Any other record has voided the bound, which must stay void.
        return self.protocol.recorded is not None or self._journal.announce(domains, now_ns)

    def domain(self) -> str:
        """Return the id of this process's domain, or ""."""
        return self._local.domain_id

    def joining(self) -> bool:
        """Return whether this process is still writing the record of a domain that has accepted it."""
        return bool(self._local.joining_domain)

    def retired(self) -> bool:
        """Return whether a node list excludes this installation."""
        return bool(self._local.retirement)

    def lease_bound(self) -> LeaseBound | None:
        """Return this node's bound for its current or last domain, if it has a valid one."""
        return self._journal.latest(self._shell.elapsed_ns())

    def state_doubt(self) -> str:
        """Return why `state/` does not prove that this node's previous process has exited, or ""."""
        return self._journal.doubt

    def token_mark(self) -> int:
        """Return the value that a new domain's fencing tokens must exceed."""
        return self._records.mark

    def first_token(self) -> int:
        """Return the first fencing token of the domain that this process is a member of, or 0."""
        return 0 if self._local.member is None else self._local.member.state.domain.first_token

    def cover(self) -> Cover | None:
        """Return the cover in `state/`, if there is a valid one."""
        return self._journal.cover.stored

    def cover_obstacle(self) -> str:
        """Return why `state/` does not count for a recovery by a majority now, or ""."""
        cover = self._journal.cover
        if cover.newest is None:
            return self._journal.doubt or "its state directory is new, copied or outdated"
        return self._shell.disk_fault() or ("" if cover.newest == cover.stored else "is writing its state")

    def disk_fault(self) -> str:
        """Return why `state/` cannot be written now, or ""."""
        return self._shell.disk_fault()

    def active_ns(self) -> int:
        """Return when this process last led, heard a leader, took a cover or became a member."""
        member = self._local.member
        return max(self._local.active_ns, 0 if member is None else member.raft.leader_heard_ns)

    def domain_seen(self, first_token: int) -> None:
        """Start over if a peer's domain is later than this member's, which can then never elect a leader again."""
        if 0 < self.first_token() < first_token and not self.leader_alive():
            self._start_over("the other nodes have formed a later domain")

    def form_standalone(self) -> None:
        """Record a standalone node's domain as soon as the clock allows it. Later calls do nothing."""
        local, wall_ms = self._local, self._shell.wall_ns() // MS
        if self._standalone_recorded:
            return
        token = first_token(wall_ms, self._records.mark, local.settings.first_token_floor)
        if token is not None:
            self._standalone_recorded = True
            initial = standalone_initial_state(
                local.settings, local.incarnation, self.random_bytes, wall_ms, token
            )
            self._records.store_initial(initial, partial(self._on_formed, initial))

    def nodes_changed(self, now_ns: int) -> None:
        """Follow a new node list in the process's settings."""
        self.protocol.nodes_changed(self._local.settings, now_ns)
        self.execute()

    def tick(self, now_ns: int) -> None:
        """Run the protocol's timers. A non-member polls on every tick, because clock samples raise no event."""
        if self._local.member is None or now_ns >= self.protocol.next_deadline_ns:
            self.protocol.tick(now_ns, self._shell.wall_ns() // MS)
            self.execute()

    def receive(self, peer: LinkPeer, payload: bytes, now_ns: int) -> None:
        """Handle a FORMING frame."""
        self.protocol.receive(peer, decode_bootstrap(payload), now_ns, self._shell.wall_ns() // MS)
        self.execute()

    def raft_message_seen(self, peer: LinkPeer, domain_id: str, now_ns: int) -> None:
        """Treat a Raft message from an initial voter as proof that the recorded domain has formed."""
        recorded = self.protocol.recorded
        voters = recorded.members if recorded is not None and recorded.domain_id == domain_id else ()
        if any(voter.incarnation == peer.facts.incarnation for voter in voters):
            self.protocol.domain_heard(domain_id, now_ns)
            self.execute()

    def execute(self) -> None:
        """Execute the protocol's pending output. Call this after every input to `protocol`."""
        output = self.protocol.take_output()
        if output.store is not None:
            self._on_recording(output.store)
            if not (output.recovery and self._keeps_roster(output.store)):
                self._journal.cover.void()
            if output.recovery:
                self._journal.announce_recovery(output.store, self._shell.elapsed_ns())
            self._records.store_initial(output.store, self._stored)
        for incarnation, message in output.messages:
            self._peers.send(incarnation, PeerKind.FORMING, encode_bootstrap(message))
        if output.alone:
            # Peers state their domain only in the handshake, so refresh the links.
            self._peers.redial(self._shell.elapsed_ns())
        if output.formed is not None:
            self._records.formed(output.formed.first_token)
            self._on_formed(output.formed, self._shell.elapsed_ns())
            if self.protocol.by_majority:
                self._greet_outsiders(output.formed)
        for note in output.notes:
            self._shell.log("info", "forming", note=note)
        self.domain_seen(output.domain_seen)

    def _greet_outsiders(self, initial: InitialState) -> None:
        """Reopen the links to processes that took no part. Only a new handshake tells them of the domain to join."""
        voters = {voter.incarnation for voter in initial.members}
        self._peers.dismiss(lambda facts: facts.incarnation not in voters, self._shell.elapsed_ns())

    def _keeps_roster(self, initial: InitialState) -> bool:
        cover = self._journal.cover.newest
        return self.protocol.by_majority or (cover is not None and cover.roster == roster_of(initial.members))

    def _stored(self, now_ns: int) -> None:
        self.protocol.stored(now_ns)
        self.execute()
