"""Connect one leader term's lock manager to Raft and the clock gate."""

from collections import deque
from typing import Any

from ticketing.common.units import MS, NEVER_NS
from ticketing.server.locks.codec import ENTRY_OVERHEAD_MAX, encode_commands, size_of
from ticketing.server.locks.commands import LockCommand
from ticketing.server.locks.manager.admission.capacity import ManagerLimits
from ticketing.server.locks.manager.manager import LockManager
from ticketing.server.locks.manager.stats import LockStats
from ticketing.server.node.bootstrap.records import DomainRecords
from ticketing.server.node.clock.gate import ClockGate
from ticketing.server.node.leader.token_raise import TokenRaise
from ticketing.server.node.settings import NodeSettings
from ticketing.server.node.state.local import MemberState
from ticketing.server.raft.core import Raft
from ticketing.server.raft.log import ENTRY_OVERHEAD

ENTRY_BYTES_MAX = 64 * 1024
"""Larger batches are split, so that no entry takes long to apply or fills Raft's window alone."""
OVERHEAD_SHARE = 256
"""One byte in this many of the proposal budget is reserved for the overhead of split batches."""
SLACK_BYTES = 64 * 1024
AMPLE_BYTES = 16 * SLACK_BYTES
"""While Raft's budget is this large, it is read only once per `SLACK_BYTES` of entries.

Invariant: the lock manager's budget never exceeds Raft's. The slack is therefore withheld from the lock manager.
"""


def gate_open(clock: ClockGate, raft: Raft, now_ns: int, wall_ns: int) -> bool:
    """Return whether this member's clock agrees with a majority. See design/specification.md#clocks."""
    configuration = raft.configuration
    return clock.gate(now_ns, wall_ns, raft.me, configuration.voters, configuration.outgoing)


def settled_gate(clock: ClockGate, raft: Raft, now_ns: int, wall_ns: int) -> bool | None:
    """Return the same, or None while the gate is closed and the clocks are being measured again after a step."""
    return gate_open(clock, raft, now_ns, wall_ns) or (None if clock.rechecking(now_ns) else False)


class ServingLeader:
    """The state of one leader term. It is dropped as a whole when the term ends."""

    __slots__ = (
        "_clock",
        "_entries",
        "_gate_open",
        "_records",
        "_slack",
        "_standalone",
        "_table",
        "compact_entries",
        "due_ns",
        "lock_manager",
        "raft",
        "serving",
        "term",
        "token_raise",
    )

    def __init__(
        self,
        member: MemberState,
        clock: ClockGate,
        records: DomainRecords,
        settings: NodeSettings,
        stats: LockStats,
        dirty: list[Any],
    ) -> None:
        """`dirty` is the list of sessions with output, shared with `Clients`."""
        self.raft = member.raft
        self.term = member.raft.term
        self._clock = clock
        self._records, self._table = records, member.state.table
        self._standalone = settings.standalone
        self.token_raise = TokenRaise(member, records)
        self.due_ns = 0
        """When `run_due` has work. Housekeeping resets it, because the clock checks change by themselves."""
        self.compact_entries = False
        """Cluster version 3 is in force, so only a process that reads the compact format can get an entry."""
        self.serving = False
        """All earlier terms are applied and leadership is confirmed, so requests may be handled."""
        self._entries: deque[tuple[list[LockCommand], bytes]] = deque()
        """Batches that Raft has not accepted yet. Nothing else is decided until it has."""
        self._slack = 0
        """How many bytes may be proposed before the budget is read again."""
        limits = ManagerLimits(
            waiters_per_session=settings.limits.waiters_per_session,
            waiters_per_key=settings.limits.waiters_per_key,
            waiters=settings.limits.waiters,
            keys=settings.limits.keys,
            refuse_in_rush=settings.limits.refuse_in_rush,
        )
        self.lock_manager = LockManager(member.state.table, limits, stats=stats, dirty=dirty)
        self._gate_open = self.lock_manager.gate_open

    def serve(self, now_ns: int, wall_ns: int) -> None:
        """Start or resume handling requests. The lock manager must be open."""
        self.serving = True
        self.begin_iteration(now_ns, wall_ns)

    def pause(self) -> None:
        """Defer all decisions, including those after an apply, so that they are made under a fresh clock gate."""
        self.serving = False
        self.update_budget()

    def clocks_agree(self, now_ns: int, wall_ns: int) -> bool:
        """Return whether this leader may trust its wall clock."""
        return self._standalone or gate_open(self._clock, self.raft, now_ns, wall_ns)

    def begin_iteration(self, now_ns: int, wall_ns: int) -> bool:
        """Set the proposal budget and the gate for this iteration, and return whether the gate is open.

        Grants need agreeing clocks and reserved fencing tokens.
        """
        if self._slack <= 0:
            self.update_budget()
        self.lock_manager.proposals.wall_ms = wall_ns // MS
        is_open = self.clocks_agree(now_ns, wall_ns)
        if self._table.next_token >= self._records.stored_mark or self.token_raise.pending:
            is_open = False
        if is_open is not self._gate_open:
            self.lock_manager.gate_open = self._gate_open = is_open
        return is_open

    def update_budget(self) -> None:
        """Read Raft's budget. Call this when something other than a proposal may have reduced it."""
        budget = reserved = 0
        if self.serving and not self._entries:
            budget, reserved = self.raft.budgets()
            budget -= budget // OVERHEAD_SHARE + ENTRY_OVERHEAD_MAX
            reserved -= reserved // OVERHEAD_SHARE + ENTRY_OVERHEAD_MAX
        self._slack = SLACK_BYTES if budget >= AMPLE_BYTES else 0
        self.lock_manager.proposals.allow(budget - self._slack, reserved)

    def run_due(self, now_ns: int) -> None:
        """Handle timed-out waits, expired leases and unfinished slices. Call this from `due_ns` on."""
        configuration = self.raft.configuration
        wrong = self._clock.rate_proved_wrong(
            now_ns, self.raft.me, configuration.voters, configuration.outgoing
        )
        self.lock_manager.expiry.rate_ok = not wrong
        self.lock_manager.run_due(now_ns)

    def end_iteration(self) -> bool:
        """Update `due_ns`. Return whether sliced work can continue at once."""
        self.due_ns = self.lock_manager.next_due_ns() if self.serving else NEVER_NS
        return self.due_ns == 0

    def propose(self, now_ns: int) -> None:
        """Pass the collected commands and read barriers to Raft."""
        manager, raft, entries = self.lock_manager, self.raft, self._entries
        # During a transfer, commands stay in the lock manager, which can then refuse them as never proposed.
        if (entries or manager.proposals.has_pending) and raft.transferring is None:
            if not entries:
                fits = manager.proposals.pending_bytes <= ENTRY_BYTES_MAX
                pending = manager.proposals.take_pending(now_ns)
                for commands in (pending,) if fits else split_batch(pending):
                    entries.append((commands, encode_commands(commands, self.compact_entries)))
            while entries:
                commands, data = entries[0]
                # A configuration entry may have used up the budget since the iteration began.
                if not raft.propose(data, now_ns, decoded=commands, reserved=True):
                    break
                entries.popleft()
                self._slack -= len(data) + ENTRY_OVERHEAD
            if entries or self._slack <= 0:
                self.update_budget()
        if manager.barriers.wanted:
            manager.barriers.begin(raft.begin_barrier())

    @property
    def has_unproposed(self) -> bool:
        """Whether some commands are decided, and not yet in the log."""
        return bool(self._entries or self.lock_manager.proposals.has_pending)

    def applied(self, commands: list[LockCommand], outcomes: list[int], now_ns: int, *, mine: bool) -> None:
        """Respond to the requests of an applied batch. `mine` says that this term proposed it."""
        if self._slack <= 0:
            self.update_budget()
        self.lock_manager.applied(commands, outcomes, now_ns, mine=mine)


def split_batch(commands: list[LockCommand]) -> list[list[LockCommand]]:
    """Split commands, in order, into batches of at most `ENTRY_BYTES_MAX`."""
    batches: list[list[LockCommand]] = [[]]
    size = 0
    for command in commands:
        size += size_of(command)
        if size > ENTRY_BYTES_MAX and batches[-1]:
            batches.append([])
            size = size_of(command)
        batches[-1].append(command)
    return batches
