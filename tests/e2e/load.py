"""A lock workload over the raw protocol."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from random import Random
from types import TracebackType
from typing import NamedTuple

from tests.e2e.waiting import until
from tests.e2e.wire import Response, SessionClosedError, WireSession, fresh_owner
from tests.sim.history import History, Hold, Request, one_holder, tokens_rise
from tests.sim.history.observations import SURE
from tests.sim.history.releases import not_held_is_true

RECONNECT_S = 0.02
RELEASE_TRY_S = 1.5
UNANSWERED_S = 5
"""An acquire counts as lost if it has no response this long after its wait."""
HELD_LONG_S = 250


class Released(NamedTuple):
    """The result of a release. After a retry, `N` may mean that the first attempt succeeded."""

    what: str
    tries: int
    at: float


@dataclass
class Grant:
    """A grant that a worker received. Times are monotonic seconds."""

    key: bytes
    token: int
    asked_at: float
    granted_at: float
    conservative_end: float
    released_at: float | None = None
    """When its release was first invoked."""
    release: Released | None = None


class Sessions:
    """Keeps a session open to each node and tracks the leader."""

    def __init__(self, addresses: Sequence[str], token: str) -> None:
        self._token = token
        self._addresses = addresses
        self._open: dict[str, WireSession] = {}
        self._tasks: list[asyncio.Task[None]] = []

    async def __aenter__(self) -> Sessions:
        self._tasks = [asyncio.create_task(self._keep(address)) for address in self._addresses]
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, value: BaseException | None, trace: TracebackType | None
    ) -> None:
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        for session in self._open.values():
            await session.close()

    async def _keep(self, address: str) -> None:
        while True:
            try:
                session = await WireSession.open(address, self._token)
            except OSError:
                await asyncio.sleep(RECONNECT_S)
                continue
            self._open[address] = session
            await asyncio.wait([session.over])
            del self._open[address]
            await asyncio.sleep(RECONNECT_S)

    def serving(self) -> WireSession | None:
        """The session to the node that names itself as the leader."""
        return next(
            (
                session
                for address, session in self._open.items()
                if session.leader == address and session.is_open
            ),
            None,
        )

    async def leading(self, within_s: float = 10.0) -> WireSession:
        return await until(self.serving, "a session to a node that serves", within_s)

    async def release(self, token: int, key: bytes, within_s: float = 10.0) -> Released:
        """Release through the current leader, retrying until there is a response."""
        tries = 0
        async with asyncio.timeout(within_s):
            while True:
                session = self.serving()
                if session is None:
                    await asyncio.sleep(RECONNECT_S)
                    continue
                tries += 1
                try:
                    async with asyncio.timeout(RELEASE_TRY_S):
                        response = await session.release(token, key)
                except (SessionClosedError, TimeoutError):
                    continue
                return Released(response.what, tries, response.at)


class Load:
    """Workers that contend for a few keys and record their grants.

    Leases are short, so a grant that is lost in a failover soon frees its key.
    """

    def __init__(
        self,
        sessions: Sessions,
        *,
        keys: int = 4,
        workers: int = 8,
        lease: int = 3,
        wait: int = 5,
        hold_s: float = 0.002,
    ) -> None:
        self.sessions = sessions
        self.keys = [b"contended-%d" % number for number in range(keys)]
        self.lease = lease
        self.wait = wait
        self.hold_s = hold_s
        self.grants: list[Grant] = []
        self.indeterminate = 0
        """Requests whose session closed before the response."""
        self.faults: list[str] = []
        self._workers = workers
        self._stopping = False
        self._tasks: list[asyncio.Task[None]] = []

    async def __aenter__(self) -> Load:
        self._tasks = [asyncio.create_task(self._work(Random(number))) for number in range(self._workers)]
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, value: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._stopping = True
        async with asyncio.timeout(self.wait + 16):
            await asyncio.gather(*self._tasks)

    async def _work(self, rng: Random) -> None:
        while not self._stopping:
            session = self.sessions.serving()
            if session is None:
                await asyncio.sleep(RECONNECT_S)
                continue
            key = rng.choice(self.keys)
            owner = fresh_owner()
            asked_at = time.monotonic()
            try:
                async with asyncio.timeout(self.wait + UNANSWERED_S):
                    response = await session.acquire(key, self.wait, self.lease, owner=owner)
            except SessionClosedError:
                self.indeterminate += 1
                continue
            except TimeoutError:
                # The node is paused or gone. A real client also abandons such a session.
                self.indeterminate += 1
                await session.close()
                continue
            if response.what == "G":
                end = asked_at + (self.lease + response.waited_ms / 1000) * SURE / 1000
                await self._hold(Grant(key, response.token, asked_at, response.at, end))
            elif response.what not in "TVB":
                self.faults.append(f"an acquire was answered {response}")
            else:
                await asyncio.sleep(RECONNECT_S)

    async def _hold(self, grant: Grant) -> None:
        self.grants.append(grant)
        await asyncio.sleep(self.hold_s)
        grant.released_at = time.monotonic()
        try:
            grant.release = await self.sessions.release(grant.token, grant.key, 15)
        except TimeoutError:
            self.faults.append(f"no answer to the release of {grant.token}")

    async def granted_since(self, moment: float, within_s: float) -> Grant:
        """Wait for a grant whose request was sent after `moment`."""
        return await until(
            lambda: next((grant for grant in reversed(self.grants) if grant.asked_at > moment), None),
            "a grant of a new request",
            within_s,
        )

    async def every_key_granted_since(self, moment: float, within_s: float) -> None:
        """Wait until each key has been granted to a request sent after `moment`."""

        def stuck() -> list[bytes]:
            served = {grant.key for grant in self.grants if grant.asked_at > moment}
            return [key for key in self.keys if key not in served]

        await until(lambda: not stuck(), "a new grant of every key", within_s)

    async def more(self, count: int = 20, within_s: float = 15.0) -> None:
        """Wait for `count` more grants."""
        enough = len(self.grants) + count
        await until(lambda: len(self.grants) >= enough, f"{count} more grants", within_s)

    def check_history(self) -> None:
        """Fail if a worker saw an invalid response or the history violates a guarantee."""
        assert not self.faults, self.faults
        check_history(self.grants)


def check_history(grants: Sequence[Grant]) -> None:
    """Apply the simulator's rules for one holder, rising fencing tokens and lost grants."""
    history = History()
    for owner, grant in enumerate(grants):
        # The lease is counted from the request, so that it includes the wait.
        lease = (grant.conservative_end - grant.asked_at) * 1000 / SURE
        request = Request("Q", grant.key, owner, 0, _ns(grant.asked_at), lease=lease)
        history.holds.append(
            hold := Hold(request, grant.token, _ns(grant.granted_at), _ns(grant.conservative_end))
        )
        if grant.released_at is not None:
            hold.released_ns = _ns(grant.released_at)
        if grant.release is not None and grant.release.what == "N" and grant.release.tries == 1:
            history.add(release := Request("R", grant.key, grant.token, 0, hold.released_ns))
            release.answer, release.answered_ns = "N", _ns(grant.release.at)
    for rule in (one_holder, tokens_rise, not_held_is_true):
        rule(history)


def _ns(seconds: float) -> int:
    return int(seconds * 1e9)


class HeldLocks:
    """Long-lived locks that must survive every injected fault."""

    def __init__(self, sessions: Sessions) -> None:
        self._sessions = sessions
        self.grants: dict[bytes, int] = {}

    async def take(self, count: int) -> None:
        """Acquire `count` more keys."""
        session = await self._sessions.leading()
        keys = [b"kept-%d" % number for number in range(len(self.grants), len(self.grants) + count)]
        for key, response in zip(
            keys, await _all(session.acquire(key, 0, HELD_LONG_S) for key in keys), strict=True
        ):
            assert response.what == "G", response
            self.grants[key] = response.token

    async def still_held(self) -> None:
        """Assert that no other client can acquire the keys."""
        session = await self._sessions.leading()
        responses = await _all(session.acquire(key, 0, 1) for key in self.grants)
        assert {response.what for response in responses} <= {"T"}, responses

    async def release_all(self) -> None:
        """Assert that each lock can be released with its original token."""
        session = await self._sessions.leading()
        responses = await _all(session.release(token, key) for key, token in self.grants.items())
        assert {response.what for response in responses} <= {"R"}, responses
        self.grants.clear()


async def _all(pending: Iterable[asyncio.Future[Response]]) -> list[Response]:
    async with asyncio.timeout(15):
        return await asyncio.gather(*pending)
