"""Format peer messages for the trace, one per line, as `tests/server/raft` does."""

from collections.abc import Iterable, Iterator

from tests.server.raft.formatting import show_message
from ticketing.server.locks.change import ChangeOwner
from ticketing.server.locks.codec import decode_commands
from ticketing.server.locks.commands import Cancel, Extend, Grant, LockCommand, RaiseTokens, Revoke
from ticketing.server.node.bootstrap.covers import decode_cover
from ticketing.server.node.bootstrap.messages import decode_bootstrap
from ticketing.server.node.bootstrap.recovery import decode_report
from ticketing.server.node.clock import messages as clock_messages
from ticketing.server.node.leader.summaries import decode_summary
from ticketing.server.node.membership.messages import decode_membership, decode_stop
from ticketing.server.node.peers.framing import PeerKind
from ticketing.server.node.router.raft_inbox import DOMAIN_TAG_BYTES
from ticketing.server.node.snapshots import stream as snapshots
from ticketing.server.raft import messages
from ticketing.server.raft.types import Member

SHOWN = 400
"""The character limit per message."""

DECODERS = {
    PeerKind.FORMING: decode_bootstrap,
    PeerKind.CLOCK: clock_messages.decode,
    PeerKind.MEMBERSHIP: decode_membership,
    PeerKind.SNAPSHOT: snapshots.decode,
    PeerKind.RECOVERY: decode_report,
    PeerKind.LEAVE: decode_stop,
    PeerKind.COVER: decode_cover,
    PeerKind.QUEUES: decode_summary,
}


def show_frames(frames: Iterable[tuple[int, bytes]]) -> Iterator[str]:
    for kind, payload in frames:
        yield _show_frame(kind, payload)[:SHOWN]


def _show_frame(kind: int, payload: bytes) -> str:
    if kind == PeerKind.RAFT:
        return show_message(_names, messages.decode(payload[DOMAIN_TAG_BYTES:]), _show_data)
    if kind not in DECODERS:
        return f"{PeerKind(kind).name.lower()} of {len(payload)} bytes"
    return repr(DECODERS[PeerKind(kind)](payload)).replace(", cover=UNSET", "")


def _names(members: Iterable[Member]) -> str:
    return " ".join(map(str, members))


def _show_data(data: bytes) -> str:
    return ",".join(_show_command(command) for command in decode_commands(data))


def _show_command(command: LockCommand) -> str:
    """`key:12>` releases fencing token 12, `key:12>owner` hands over, and `key:0>owner` grants."""
    match command:
        case ChangeOwner():
            heir = f"{command.owner:x}" if command.owner else ""
            return f"{command.key.decode()}:{command.expect}>{heir}"
        case Grant():
            weight = f"*{command.weight}" if command.weight > 1 else ""
            return f"{b'+'.join(command.keys).decode()}{weight}/{command.limit}>{command.owner:x}"
        case Extend():
            return f"{command.key.decode()}:{command.expect}+{command.lease}s"
        case Cancel():
            return "cancel:" + "+".join(f"{owner:x}" for owner in command.owners)
        case RaiseTokens():
            return f"tokens>={command.floor}"
        case Revoke():
            return f"revoke:{_show_command(command.change)}"
