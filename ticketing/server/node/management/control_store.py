"""Keep the newest controls, store them and pass them on. See design/controls.md#the-document.

Invariants:

1. A node that takes a document puts it on every link before it sends anything else. So no vote, no promise to form a
   domain and no promotion arrives ahead of its sender's controls.
2. A change is confirmed only when a majority of the voters has stored it before seeing a later term.

Together: every later leader, of this domain or of a recovered one, has a confirmed change before it grants anything.
"""

from collections.abc import Callable
from typing import NamedTuple

import msgspec

from ticketing.server.locks.controls import Controls
from ticketing.server.node.errors import CannotError
from ticketing.server.node.leader.state import ServingLeader
from ticketing.server.node.leader.transitions import Leadership
from ticketing.server.node.peers.framing import PeerKind
from ticketing.server.node.peers.links import Peers
from ticketing.server.node.shell import Shell
from ticketing.server.node.state.local import LocalProcess
from ticketing.server.node.state_files import CONTROLS, ControlsDocument, ControlsVersion
from ticketing.server.raft.quorum import Vote, outcome

UNCONFIRMED_MAX = 256


class Report(msgspec.Struct, frozen=True, array_like=True):
    """A CONTROLS frame."""

    document: ControlsDocument | None = None
    """The sender's newest document, unless the link has carried it before."""
    stored: ControlsVersion | None = None
    """A version that is on the sender's disk, while the sender has seen no later term than the version's."""


class _Unconfirmed(NamedTuple):
    leader: ServingLeader
    version: ControlsVersion
    last_index: int
    """The grants up to this log index were decided before the change."""
    done: Callable[[bool], None]


_decode = msgspec.msgpack.Decoder(Report).decode


class ControlStore:
    """Owns `local.controls`. A cluster that has never had a control sends and writes nothing."""

    def __init__(
        self,
        local: LocalProcess,
        shell: Shell,
        peers: Peers,
        leadership: Leadership,
        begin: Callable[[], int],
    ) -> None:
        self._local, self._shell = local, shell
        self._peers = peers
        self._leadership = leadership
        self._begin_iteration = begin
        self._stored = local.controls.version
        self._writing = False
        self._stored_by: dict[int, ControlsVersion] = {}
        """What each peer has reported while this node leads, by incarnation."""
        self._unconfirmed: list[_Unconfirmed] = []

    @property
    def _term(self) -> tuple[int, int]:
        """The first two parts of the version that this node would write as the leader."""
        member = self._local.member
        return (0, 0) if member is None else (member.state.domain.first_token, member.raft.term)

    def _vouched(self) -> ControlsVersion | None:
        domain, term = self._term
        return self._stored if domain == self._stored[0] and term <= self._stored[1] else None

    # --- between the nodes

    def link_up(self, incarnation: int) -> None:
        """Send the document on a new link."""
        if self._local.controls.is_written:
            self._send(incarnation, msgspec.msgpack.encode(Report(self._local.controls, self._vouched())))

    def _send(self, incarnation: int, payload: bytes) -> None:
        self._peers.send_or_close(incarnation, PeerKind.CONTROLS, payload)

    def _announce(self, report: Report) -> None:
        payload = msgspec.msgpack.encode(report)
        for peer in list(self._peers.reachable()):
            self._send(peer.facts.incarnation, payload)

    def receive(self, incarnation: int, payload: bytes) -> None:
        """Handle a peer's report."""
        report = _decode(payload)
        if report.document is not None and report.document.version > self._local.controls.version:
            self._take(report.document)
        if report.stored is not None and self._unconfirmed:
            self._stored_by[incarnation] = report.stored
            self._confirm()

    def _take(self, document: ControlsDocument) -> None:
        before, self._local.controls = self._local.controls, document
        self._store()
        self._announce(Report(document))
        if document.controls != before.controls:
            self._leadership.apply_controls()

    def _store(self) -> None:
        """Write the newest document, with one write under way at most, so that a slow disk queues nothing."""
        document = self._local.controls
        if self._writing or document.version == self._stored:
            return

        def stored() -> None:
            self._begin_iteration()
            self._stored, self._writing = document.version, False
            self._announce(Report(stored=self._vouched()))
            self._store()
            self._confirm()

        self._writing = True
        self._shell.store(CONTROLS, msgspec.json.encode(document), stored)

    # --- on the leader

    def may_write(self, leader: ServingLeader) -> bool:
        """Return whether this leader has not learnt of a later one, from Raft or from a document."""
        return leader.raft.leads(leader.term) and self._local.controls.version[:2] <= self._term

    def write(self, controls: Controls) -> None:
        """Put new controls in force under this leader's term. `may_write` must be true."""
        self._take(ControlsDocument((*self._term, self._local.controls.version[2] + 1), controls))

    def change(self, leader: ServingLeader, controls: Controls, done: Callable[[bool], None]) -> None:
        """Put controls in force at once, or raise `CannotError`. `done` gets False if the leadership ends too early."""
        if leader.serving:
            leader.propose(self._shell.elapsed_ns())
        if not self.may_write(leader) or leader.has_unproposed or len(self._unconfirmed) >= UNCONFIRMED_MAX:
            raise CannotError("no_leader", "the leader cannot take a change of the controls just now")
        # Also without a difference, because the command may repeat a change that has reached no majority.
        self.write(controls)
        self._unconfirmed.append(
            _Unconfirmed(leader, self._local.controls.version, leader.raft.last_index, done)
        )

    def _confirm(self) -> None:
        while self._unconfirmed:
            change = self._unconfirmed[0]
            leads = change.leader is self._leadership.leader and self.may_write(change.leader)
            if leads and not self._is_confirmed(change):
                return
            del self._unconfirmed[0]
            change.done(leads)
        self._stored_by.clear()

    def _is_confirmed(self, change: _Unconfirmed) -> bool:
        raft, member = change.leader.raft, self._local.member
        assert member is not None
        stored = self._stored_by | {raft.me.incarnation: self._stored}
        # A later document of the same term includes the change.
        holders = {
            incarnation
            for incarnation, version in stored.items()
            if version[:2] == change.version[:2] and version >= change.version
        }
        votes = {voter: voter.incarnation in holders for voter in raft.configuration.members()}
        won = outcome(raft.configuration, votes) is Vote.WON
        return won and member.state.applied_index >= change.last_index

    def tick(self) -> None:
        """Answer the changes that are decided. As a new leader, outrank what an earlier one has left unconfirmed."""
        self._confirm()
        document, leader = self._local.controls, self._leadership.leader
        if (
            leader is not None
            and document.is_written
            and document.version[:2] < self._term
            and self.may_write(leader)
        ):
            self.write(document.controls)
