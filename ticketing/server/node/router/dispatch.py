"""Pass each peer frame to the handler of its kind."""

from collections.abc import Callable, Mapping
from typing import Final, NamedTuple

import msgspec

from ticketing.server.locks.table.restore import BadSnapshot
from ticketing.server.node.iteration import Iteration
from ticketing.server.node.peers.framing import PeerKind
from ticketing.server.node.peers.handshake import LinkPeer
from ticketing.server.node.peers.links import Peers
from ticketing.server.node.router.raft_inbox import RaftInbox
from ticketing.server.node.shell import Link, Shell
from ticketing.server.raft.replica import UnsupportedEntryError
from ticketing.server.raft.types import InvalidMessageError

_RAFT: Final = int(PeerKind.RAFT)


class PeerFrame(NamedTuple):
    """A frame from an authenticated peer."""

    peer: LinkPeer
    link: Link
    payload: bytes
    now_ns: int


class PeerRouter:
    """Dispatches frames, and closes a link whose frame is invalid. Unknown kinds may come from a newer version."""

    def __init__(
        self,
        shell: Shell,
        peers: Peers,
        iteration: Iteration,
        raft: RaftInbox,
        handlers: Mapping[int, Callable[[PeerFrame], None]],
    ) -> None:
        """Raft messages bypass `handlers`, because they are the hot path and often need no iteration."""
        self._shell = shell
        self._peers = peers
        self._iteration = iteration
        self._raft = raft
        self._handlers = handlers

    def peer_message(self, peer: LinkPeer, link: Link, kind: int, payload: bytes, now_ns: int) -> None:
        """Handle a frame from an authenticated peer. `now_ns` must have been read after its bytes."""
        try:
            if kind == _RAFT:
                self._raft.receive(peer, payload, now_ns)
            else:
                frame = PeerFrame(peer, link, payload, self._iteration.begin())
                if kind in self._handlers:
                    self._handlers[kind](frame)
        except (msgspec.DecodeError, RecursionError, BadSnapshot) as error:
            self._shell.log(
                "warning",
                "a peer's message cannot be read",
                message="Closed a link after a malformed message.",
                place=peer.place,
                kind=kind,
                reason=str(error),
            )
            self._peers.close(link, self._shell.elapsed_ns())
        except InvalidMessageError as error:
            event, message = "a peer says what cannot be true", "Closed a link after an invalid Raft message."
            self._shell.log("error", event, message=message, place=peer.place, kind=kind, reason=str(error))
            self._peers.close(link, self._shell.elapsed_ns())
        except UnsupportedEntryError as error:
            self._shell.stop(1, f"this version cannot read the leader's log: {error}; upgrade this node")
