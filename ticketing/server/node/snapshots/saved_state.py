"""What a member saves at a clean stop, so that its next process resumes as if it had only paused.

Invariant: a member's identity lives in at most one place, a running process or one saved state, and never goes back
in time. The shell keeps the first half: it saves after the last message, and voids the saved state before the first
one. This module keeps the second half: it saves everything that the member may have promised to a peer.

The state is a `Header` followed by the slices of a snapshot. design/resuming.md has the argument.
"""

from collections.abc import Iterable, Iterator, Mapping
from typing import NamedTuple

import msgspec

from ticketing.common.units import MS, RATE_PER_MILLE, SECOND
from ticketing.protocol.releases import FINISHED
from ticketing.server.locks.table.restore import BadSnapshot
from ticketing.server.node import incarnation as features
from ticketing.server.node.settings import NodeSettings, NodeSpec
from ticketing.server.node.shell import Shell
from ticketing.server.node.snapshots import stream
from ticketing.server.node.state.local import LocalProcess, MemberState
from ticketing.server.node.state.members import Members
from ticketing.server.node.state.replicated import ReplicatedState
from ticketing.server.node.state_files import CLOCK_BEHIND_NS, Epoch
from ticketing.server.raft.types import Member, SavedEntry, SavedLog


class CannotResumeError(Exception):
    """The saved state must be discarded. The message says why, as a clause about that state."""


class Header(msgspec.Struct, frozen=True, kw_only=True):
    """Everything but the locks. The field names are a stored format, and readers ignore unknown ones."""

    format: int
    """The writer's cluster version. All formats have one layout, but format 1 holds no weights."""
    member: Member
    resumes: int
    spec: NodeSpec
    command_id: str
    delta_ns: int
    first_token_floor: int
    """This and `delta_ns` are the stopped process's settings, which may differ from the domain's."""
    wall_ms: int
    epoch: Epoch
    """The epoch of the member's lease bound, which can lag behind the applied members."""
    stopped_peers: dict[int, int]
    """By incarnation: when its saved state expires, or 0 if it was out of reach and had announced none."""
    log: SavedLog
    snapshot: stream.Begin
    exited_peers: tuple[int, ...] = ()
    awaited_keys: tuple[bytes, ...] = ()
    """The keys that had waiters."""


class _Version(msgspec.Struct):
    format: int


class Resumed(NamedTuple):
    """A loaded state, with all timestamps on this process's elapsed clock."""

    header: Header
    log: SavedLog
    state: ReplicatedState


def encode(
    local: LocalProcess,
    member: MemberState,
    shell: Shell,
    epoch: Epoch,
    stopped_peers: Mapping[int, int],
    exited_peers: tuple[int, ...],
    awaited_keys: tuple[bytes, ...],
) -> Iterator[bytes]:
    """Yield the parts of a member's saved state. The member must not change until the last one."""
    settings, raft = local.settings, member.raft
    assert raft.applied_index == member.state.applied_index, (raft.applied_index, member.state.applied_index)
    reader = member.state.table.begin_snapshot()
    header = Header(
        format=local.cluster_version,
        member=raft.me,
        resumes=local.resumes,
        spec=local.spec,
        command_id=_command_id(settings),
        delta_ns=settings.delta_ns,
        first_token_floor=settings.first_token_floor,
        wall_ms=shell.wall_ns() // MS,
        epoch=epoch,
        stopped_peers=dict(stopped_peers),
        exited_peers=exited_peers,
        awaited_keys=awaited_keys,
        log=raft.save(),
        snapshot=stream.begin(
            member.state, raft.snapshot_base(), member.state.members.encode(), reader, shell.elapsed_ns()
        ),
    )
    yield msgspec.msgpack.encode(header)
    while records := reader.next_slice(stream.SLICE_RECORDS):
        yield records


def load(parts: Iterable[bytes], settings: NodeSettings, shell: Shell, *, same_boot: bool) -> Resumed:
    """Rebuild a member from the output of `encode`. Raises `CannotResumeError`.

    `same_boot` says that the writer read the same elapsed clock. Only then does the downtime count towards leases.
    """
    remaining, now_ns = iter(parts), shell.elapsed_ns()
    try:
        first = next(remaining, b"")
        if msgspec.msgpack.decode(first, type=_Version).format > FINISHED:
            raise CannotResumeError("a newer version wrote it")
        header = msgspec.msgpack.decode(first, type=Header)
        saved_ns = header.snapshot.sender_clock_ns
        down_ns = now_ns - saved_ns if same_boot else None
        if reason := _outdated(header, settings, shell.wall_ns(), down_ns) or _misfit(header, settings):
            raise CannotResumeError(reason)
        writer_now_ns = saved_ns + (down_ns or 0)
        state = _read_snapshot(header.snapshot, remaining, writer_now_ns, now_ns)
    except (msgspec.DecodeError, BadSnapshot) as error:
        raise CannotResumeError(f"it is damaged or incomplete ({error})") from None
    if settings.standalone:
        # No replica has this record, so it can follow a change of address.
        spec = _own_spec(settings)
        moved = {"client": spec.client, "peer": spec.peer, "admin": spec.admin}
        state.members = Members(msgspec.structs.replace(record, **moved) for record in state.members.records)
    entries = [
        SavedEntry(term, kind, data, now_ns - max(0, writer_now_ns - stamp_ns) * RATE_PER_MILLE // 1000)
        for term, kind, data, stamp_ns in header.log.entries
    ]
    return Resumed(header, msgspec.structs.replace(header.log, entries=entries), state)


def _read_snapshot(
    begin: stream.Begin, slices: Iterable[bytes], writer_now_ns: int, now_ns: int
) -> ReplicatedState:
    receiver = stream.SnapshotReceiver(begin.domain.domain_id)
    receiver.receive(msgspec.structs.replace(begin, sender_clock_ns=writer_now_ns), now_ns)
    for records in slices:
        receiver.receive(stream.Slice(records), now_ns)
    receiver.receive(stream.End(), now_ns)
    while (state := receiver.step()) is None:
        pass
    return state


def _outdated(header: Header, settings: NodeSettings, wall_ns: int, down_ns: int | None) -> str:
    """Return why the state may be too old, or "". Either clock can expire it."""
    age_ns = wall_ns - header.wall_ms * MS
    if not settings.resume_ns:
        return "node.resume_within_s is 0"
    if down_ns is None and age_ns < -CLOCK_BEHIND_NS:
        return f"the clock is {-age_ns // SECOND} s behind the time of the stop, so its age is unknown"
    age_ns = max(age_ns, down_ns or 0)
    if age_ns > settings.resume_ns:
        limit = f"node.resume_within_s is {settings.resume_ns // SECOND}"
        return f"it has expired: the node stopped {age_ns // SECOND} s ago, and {limit}"
    return ""


def _misfit(header: Header, settings: NodeSettings) -> str:
    """Return why this process cannot be the saved member, or ""."""
    spec, floor = _own_spec(settings), settings.first_token_floor
    if bool(features.directory_of(header.member.incarnation)) != settings.recover_with_majority:
        return "cluster.recover_with has changed, and only a new member can use the new value"
    if settings.standalone != (len(header.log.base.configuration.voters) == 1):
        return "the number of nodes has changed"
    # The other members know this one by the addresses with which it joined.
    if spec.name != header.spec.name or (spec != header.spec and not settings.standalone):
        return "the node's name, addresses or generation have changed"
    if _command_id(settings) not in ("", header.command_id):
        return "the directory was prepared as a replacement since"
    if settings.delta_ns != header.delta_ns:
        return "cluster.delta_ms has changed, and only a new domain can use the new value"
    if floor != header.first_token_floor and floor > header.snapshot.domain.first_token:
        return "cluster.first_token was raised, and only a new domain can use the new value"
    return ""


def _own_spec(settings: NodeSettings) -> NodeSpec:
    return next(spec for spec in settings.places if spec.name == settings.place)


def _command_id(settings: NodeSettings) -> str:
    return "" if settings.operator_command is None else settings.operator_command.command_id
