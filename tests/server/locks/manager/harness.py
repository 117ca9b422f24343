"""A test harness that stands in for the node around a real lock manager and table."""

from collections.abc import Sequence

from tests.server.locks.inspection import budget_left
from tests.support.frames import decode_request
from ticketing.protocol import frames
from ticketing.protocol.decoder import Reply, ReplyDecoder
from ticketing.protocol.fields import PERMITS_MAX
from ticketing.server.locks.commands import LockCommand
from ticketing.server.locks.manager.manager import LockManager, ManagerLimits
from ticketing.server.locks.manager.session import ManagerSession
from ticketing.server.locks.manager.stats import LockStats
from ticketing.server.locks.table.table import LockTable
from ticketing.server.wire import ClientRequest

S = 1_000_000_000
MS = 1_000_000
FIRST_TOKEN = 1_000
BUDGET = 1 << 20

NAMES = {
    frames.GRANTED: "A",
    frames.GRANTED_WAITED: "G",
    frames.PERMIT: "P",
    frames.PERMITS: "Y",
    frames.CONFLICT: "K",
    frames.CONFLICT_LIMIT: "J",
    frames.STATE: "S",
    frames.EXPLANATION: "Z",
    frames.UNSUPPORTED: "U",
    frames.TIMEOUT: "T",
    frames.BUSY: "B",
    frames.QUEUE_FULL: "F",
    frames.NOT_LEADING: "V",
    frames.RELEASED: "R",
    frames.NOT_HELD: "N",
    frames.EXTENDED: "X",
}

OWNER = 1 << 63
"""Owners in tests are OWNER + a small number."""


class Client(ManagerSession):
    """A session that records its replies."""

    __slots__ = ("replies", "title")

    def __init__(self, title: str) -> None:
        super().__init__(f"host-{title}")
        self.title = title
        self.name = f"client {title}"
        self.replies: list[Reply] = []

    def __repr__(self) -> str:
        return self.title


class Harness:
    """A lock manager with a manual clock. The test decides when entries commit and replies are written."""

    def __init__(
        self,
        limits: ManagerLimits | None = None,
        *,
        table: LockTable | None = None,
        budget: int = BUDGET,
        gate: bool = True,
        new_term: bool = False,
        now: int = 100 * S,
        heard_ns: int = 0,
        queues: dict[bytes, list[int]] | None = None,
        exact: bool = False,
    ) -> None:
        self.table = table or LockTable(FIRST_TOKEN)
        self.stats = LockStats()
        self.dirty: list[ManagerSession] = []
        self.lock_manager = LockManager(
            self.table, limits or ManagerLimits(), stats=self.stats, dirty=self.dirty
        )
        self.now = now
        self.log: list[list[LockCommand]] = []
        """Entries that were proposed and not applied yet."""
        self._barriers = 0
        self.lock_manager.open(self.now if new_term else 0, heard_ns, queues or {}, exact=exact)
        self.budget = budget
        self.reserve = budget
        self.lock_manager.gate_open = gate
        self.lock_manager.weights_allowed = self.lock_manager.pools_allowed = True
        self.lock_manager.proposals.wall_ms = 1_700_000_000_000

    @property
    def budget(self) -> int:
        return budget_left(self.lock_manager)[0]

    @budget.setter
    def budget(self, value: int) -> None:
        self.lock_manager.proposals.allow(value, self.lock_manager.proposals._reserve)

    @property
    def reserve(self) -> int:
        return budget_left(self.lock_manager)[1]

    @reserve.setter
    def reserve(self, value: int) -> None:
        self.lock_manager.proposals.allow(self.lock_manager.proposals._budget, value)

    # --- requests, with small owner numbers

    def acquire(
        self,
        client: Client,
        owner: int,
        key: bytes = b"k",
        *,
        wait: int = 10,
        lease: int = 20,
        op: int = frames.ACQUIRE,
    ) -> None:
        self.lock_manager.acquire(client, ClientRequest(op, key, OWNER + owner, wait, lease), self.now)

    def want(
        self,
        client: Client,
        owner: int,
        keys: bytes = b"k",
        *,
        limit: int = 0,
        wait: int = 10,
        lease: int = 20,
        age_ms: int = 0,
        delay_ms: int = 0,
        other_limits: bool = False,
        holds: Sequence[int] | None = None,
        note: str = "",
        wait_ms: int = 0,
        weight: int = 1,
        pool: bool = False,
    ) -> None:
        """Send `W` for space-separated keys. It was written `delay_ms` ago, `age_ms` after its call began."""
        now_us = (self.now + 1_000 * S) // 1000 - delay_ms * 1000
        first_us = now_us - age_ms * 1000
        plain = holds is None and not (other_limits or note or wait_ms or pool) and weight == 1
        options = (
            None if plain else frames.Options(other_limits, tuple(holds or ()), note, wait_ms, weight, pool)
        )
        limit = PERMITS_MAX if pool else limit
        frame = frames.encode_w(wait, lease, OWNER + owner, keys.split(), limit, first_us, now_us, options)
        self.lock_manager.acquire(client, decode_request(frame), self.now)

    def release(self, client: Client, token: int, key: bytes = b"k") -> None:
        self.lock_manager.release(client, token, key, self.now)

    def extend(self, client: Client, token: int, lease: int = 20, key: bytes = b"k") -> None:
        self.lock_manager.extend(client, token, lease, key, self.now)

    def cancel(self, client: Client, owner: int, key: bytes = b"k") -> None:
        self.lock_manager.cancel(client, OWNER + owner, key, self.now)

    def end(self, client: Client) -> None:
        """End a session without writing its buffered replies."""
        self.lock_manager.session_ended(client, self.now)
        client.out.clear()

    def write_and_end(self, client: Client) -> None:
        """Write a session's buffered replies, then end it."""
        self.write()
        self.end(client)

    # --- the node's part

    def propose(self) -> None:
        """Propose the buffered commands as one entry."""
        commands = self.lock_manager.proposals.take_pending(self.now)
        if commands:
            self.log.append(commands)

    def commit(self, entries: int = 1) -> None:
        """Apply the oldest entries in flight."""
        for _ in range(entries):
            commands = self.log.pop(0)
            outcomes = self.table.apply(commands, self.now)
            self.lock_manager.applied(commands, outcomes, self.now, mine=True)

    def barrier(self) -> None:
        """Begin a barrier and let it pass."""
        self._barriers += 1
        self.lock_manager.barriers.begin(self._barriers)
        self.lock_manager.barrier_passed(self._barriers, self.now)

    def write(self) -> None:
        """Deliver all buffered replies."""
        for session in self.dirty:
            assert isinstance(session, Client)
            session.queued = False
            decoder = ReplyDecoder()
            replies = decoder.feed(session.out.data())
            assert decoder.problem is None, decoder.detail
            if not session.ended:
                session.replies.extend(replies)
            session.out.clear()
        self.dirty.clear()

    def wait(self, seconds: float) -> None:
        self.now += round(seconds * S)

    def run(self) -> None:
        """Run slices until no due work is left."""
        self.lock_manager.run_due(self.now)
        for _ in range(1_000):
            if not self.lock_manager.more:
                return
            self.lock_manager.run_due(self.now)
        raise AssertionError("the manager never finishes its due work")

    def drain(self) -> None:
        """Propose, commit and deliver until nothing more happens."""
        self.run()
        self.propose()
        while self.log or self.lock_manager.barriers.wanted:
            assert self._barriers < 100_000, "requests circulate without an answer"
            while self.log:
                self.commit()
                self.propose()
            self.barrier()
            self.propose()
        self.write()

    def hold(self, client: Client, owner: int, key: bytes = b"k", *, lease: int = 20) -> int:
        """Acquire a free key, discard the reply, and return the fencing token."""
        self.acquire(client, owner, key, lease=lease)
        self.drain()
        client.replies.clear()
        return self.table.held[key].token

    # --- results

    def more(self) -> bool:
        return self.lock_manager.more

    def barrier_wanted(self) -> bool:
        return self.lock_manager.barriers.wanted

    def take_replies(self, client: Client) -> list[str]:
        """Return the client's new replies, each as an opcode and an owner or token number."""
        self.write()
        described = [describe(reply) for reply in client.replies]
        client.replies.clear()
        return described

    @property
    def holder(self) -> int:
        """The owner number of the holder of `k`, or 0."""
        held = self.table.held.get(b"k")
        return held.owner - OWNER if held is not None else 0

    @property
    def in_flight(self) -> list[LockCommand]:
        return [command for entry in self.log for command in entry]


def describe(reply: Reply) -> str:
    opcode, token, owner, _waited, _key = reply
    ident = owner or token
    return f"{NAMES[opcode]}{ident - OWNER if ident >= OWNER else ident}"


def clients(titles: str) -> Sequence[Client]:
    return [Client(title) for title in titles]
