"""Store the set of revoked secrets, pass it on, and confirm a revocation. See design/revocation.md.

Invariants:

1. A node that learns a fingerprint puts it on every link before it sends anything else.
2. A node counts towards a confirmation only if the fingerprints are on its disk, and it knows of no change of members.

Together: every commit after a majority's confirmation needs a node that has told the leader first.
"""

from collections.abc import Callable, Collection, Iterable
from typing import NamedTuple

import msgspec

from ticketing.common.units import SECOND
from ticketing.protocol.releases import FINISHED
from ticketing.protocol.reports.revocations import Fingerprint, Stored
from ticketing.server.node.clients.revoked import REVOKED_MAX
from ticketing.server.node.clients.token_sync import TokenSync
from ticketing.server.node.errors import CannotError
from ticketing.server.node.peers.framing import PeerKind
from ticketing.server.node.peers.handshake import LinkPeer
from ticketing.server.node.peers.links import Peers
from ticketing.server.node.shell import Shell
from ticketing.server.node.state.local import LocalProcess
from ticketing.server.node.state_files import REVOKED, RevokedFile

CONFIRM_NS = 2 * SECOND
"""How long a request waits for the disks. This is less than a command waits for the response."""
REQUESTS_MAX = 64
_PAGE = "docs/operations/credentials/clear-the-revocations.md"


class Report(msgspec.Struct, frozen=True, array_like=True):
    """A REVOKED frame. The receiver adds the fingerprints to its set."""

    fingerprints: tuple[Fingerprint, ...]
    asks: bool = False
    """The sender wants to know whether these are on the receiver's disk. It asks again until they are."""
    stored_in: int | None = None
    """In the response, the generation of the sender's node list."""


class _Request(NamedTuple):
    fingerprints: tuple[str, ...]
    everywhere: bool
    deadline_ns: int
    stored_in: dict[str, int]
    """The generation with which each peer has responded, by node name."""
    done: Callable[[Stored], None]


_decode = msgspec.msgpack.Decoder(Report).decode


class Revocations:
    """The only writer of `tokens.revoked`. A node with an empty set sends and writes nothing."""

    def __init__(
        self, local: LocalProcess, shell: Shell, peers: Peers, tokens: TokenSync, begin: Callable[[], int]
    ) -> None:
        self._local, self._shell = local, shell
        self._peers = peers
        self._tokens = tokens
        self._begin_iteration = begin
        self._stored = tokens.revoked.fingerprints
        self._writing = False
        self._said_full = False
        self._requests: list[_Request] = []

    @property
    def fingerprints(self) -> frozenset[str]:
        """The whole set."""
        return self._tokens.revoked.fingerprints

    def learn(self, fingerprints: Collection[str], source: str) -> None:
        """Refuse these secrets from now on. `source` tells the log where they came from."""
        new = self._tokens.revoke(fingerprints)
        if not (self._said_full or self.fingerprints.issuperset(fingerprints)):
            self._said_full = True  # Once, because a peer repeats its question with every tick.
            message = f"This node cannot store further revoked secrets, so old files can bring them back. See {_PAGE}."
            self._shell.log("error", "too many revoked secrets", message=message, source=source)
        if not new:
            return
        self._announce(Report(tuple(new)))
        self._store()
        message = "This node refuses further secrets for good."
        self._shell.log("info", "secrets revoked", message=message, count=len(new), source=source)

    def _store(self) -> None:
        """Write the set, with one write under way at most, so that a slow disk queues nothing."""
        fingerprints = self.fingerprints
        if self._writing or len(fingerprints) == len(self._stored):
            return

        def stored() -> None:
            now_ns = self._begin_iteration()
            self._stored, self._writing = fingerprints, False
            self._store()
            self._respond(now_ns)

        self._writing = True
        self._shell.store(REVOKED, msgspec.json.encode(RevokedFile(tuple(sorted(fingerprints)))), stored)

    def _vouches_for(self, fingerprints: Iterable[str]) -> bool:
        member = self._local.member
        if member is not None and (
            member.raft.configuration.joint or member.raft.configuration_index > member.state.applied_index
        ):
            return False
        return self._stored.issuperset(fingerprints)

    # --- between the nodes

    def link_up(self, incarnation: int) -> None:
        """Send the whole set on a new link."""
        if self.fingerprints:
            self._send(incarnation, Report(tuple(sorted(self.fingerprints))))

    def _send(self, incarnation: int, report: Report) -> None:
        self._peers.send_or_close(incarnation, PeerKind.REVOKED, msgspec.msgpack.encode(report))

    def _announce(self, report: Report) -> None:
        for peer in self._peers.reachable():
            self._send(peer.facts.incarnation, report)

    def receive(self, peer: LinkPeer, payload: bytes, now_ns: int) -> None:
        """Handle a peer's report."""
        report, incarnation = _decode(payload), peer.facts.incarnation
        self.learn(report.fingerprints, peer.place)
        if report.asks and self._peers.is_up(incarnation) and self._vouches_for(report.fingerprints):
            self._send(incarnation, Report(report.fingerprints, stored_in=self._local.settings.generation))
        if report.stored_in is not None:
            for request in self._requests:
                if request.fingerprints == report.fingerprints:
                    request.stored_in[peer.place] = report.stored_in
            self._respond(now_ns)

    # --- an operator's request

    def revoke(
        self, fingerprints: Collection[str], done: Callable[[Stored], None], *, everywhere: bool
    ) -> None:
        """Revoke secrets at once, or raise `CannotError`. The caller has checked the operator's right.

        `done` learns which nodes have stored them: as soon as a majority has, or with `everywhere` each node, and
        otherwise after `CONFIRM_NS`.
        """
        now_ns = self._begin_iteration()
        if self._local.cluster_version < FINISHED:
            message = "revoking through the nodes needs a finished upgrade; run `ticketing finish-upgrade`"
            raise CannotError("no_revocation", message, reason="unfinished_upgrade")
        if len(self.fingerprints.union(fingerprints)) > REVOKED_MAX:
            message = (
                f"this node cannot store more than {REVOKED_MAX:,} revoked secrets; to make room, see {_PAGE}"
            )
            raise CannotError("no_revocation", message, reason="full")
        if len(self._requests) >= REQUESTS_MAX:
            message = "too many revocations are waiting for the disks; retry in a moment"
            raise CannotError("no_revocation", message, reason="busy")
        self.learn(fingerprints, "the admin API")
        self._requests.append(
            _Request(tuple(sorted(fingerprints)), everywhere, now_ns + CONFIRM_NS, {}, done)
        )
        self.tick(now_ns)

    def tick(self, now_ns: int) -> None:
        """Respond to the requests that are decided, and ask the peers about the others."""
        if not self._requests:
            return
        self._respond(now_ns)
        for fingerprints in dict.fromkeys(request.fingerprints for request in self._requests):
            self._announce(Report(fingerprints, asks=True))

    def _respond(self, now_ns: int) -> None:
        settings = self._local.settings
        for request in list(self._requests):
            names = {
                name for name, generation in request.stored_in.items() if generation == settings.generation
            }
            if self._vouches_for(request.fingerprints):
                names.add(settings.place)
            stored = Stored(tuple(sorted(names)), tuple(settings.names), settings.generation)
            if stored.confirms(everywhere=request.everywhere) or now_ns >= request.deadline_ns:
                self._requests.remove(request)
                request.done(stored)
