"""A scheduled job that several hosts start, and one runs."""

import asyncio
import itertools
from dataclasses import dataclass

from tests.conformance.context import Broker, Context, now, scenario
from tests.conformance.server import Request, Server
from tests.conformance.vectors import KEYS
from tests.conformance.wire import ACQUIRE

SECTION = "once"
JOB, MARKER = b"job", b"job~once"


@dataclass
class Grant:
    token: int
    owner: int
    until: float


class Leases:
    """Answers a server's try-acquires as a leader does, with leases that expire."""

    def __init__(self, server: Server) -> None:
        self.server = server
        self._grants: dict[bytes, Grant] = {}
        self._tokens = itertools.count(1)
        self.released_at: dict[bytes, float] = {}
        server.answers = self.answer

    def holder(self, key: bytes) -> Grant | None:
        grant = self._grants.get(key)
        return grant if grant and now() < grant.until else None

    def hold(self, key: bytes) -> None:
        self._grants[key] = Grant(next(self._tokens), 0, now() + 250)

    def expire(self, key: bytes) -> None:
        self._grants.pop(key, None)

    def answer(self, request: Request) -> None:
        frame, grant = request.frame, self.holder(request.frame.key)
        if frame.opcode in ACQUIRE and grant:
            request.answer("T")
        elif frame.opcode in ACQUIRE:
            self._grants[frame.key] = Grant(next(self._tokens), frame.number, now() + frame.lease)
            request.grant(self._grants[frame.key].token)
        elif not grant or frame.number != (grant.owner if frame.opcode == "C" else grant.token):
            request.answer("N")
        elif frame.opcode == "X":
            grant.until = now() + frame.lease
            request.answer("X")
        else:
            del self._grants[frame.key]
            self.released_at[frame.key] = now()
            request.answer("R")

    async def until_released(self, key: bytes) -> None:
        await self.server.until(lambda: key in self.released_at, f"{key!r} is released before it expires")


async def run(broker: Broker, hold: float, key: str = "job") -> None:
    once = broker.once(key, hold)
    assert await once.ran()
    await once.end().answer()


async def log_so_far(broker: Broker, leases: Leases) -> str:
    """Logs pass through a queue, so cause one more warning and wait for it."""
    leases.hold(b"barrier")
    assert not await broker.once("barrier", 250).ran()
    return await broker.driver.logged("barrier")


@scenario(SECTION)
async def one_of_the_calls_within_the_hold_runs_and_gets_the_jobs_ticket(ctx: Context) -> None:
    leases = Leases(await ctx.server())
    brokers = [await ctx.ready_broker(leases.server) for _ in range(2)]
    calls = [broker.once("job", 100) for broker in brokers * 2]
    (winner,) = [call for call in calls if await call.ran()]
    assert int((await winner.call.answer())["token"]) == leases.holder(JOB).token
    await winner.end().answer()
    await leases.until_released(JOB)
    assert [await broker.once("job", 100).ran() for broker in brokers] == [False, False]


@scenario(SECTION)
async def every_library_tries_the_same_marker_for_the_hold(ctx: Context) -> None:
    server = await ctx.server()
    broker = await ctx.ready_broker(server)
    for case in KEYS["markers"]:
        began, once = now(), broker.once(case["key"], 250)
        request = await server.next(ACQUIRE)
        assert (request.frame.key.decode(), request.frame.wait) == (case["marker"], 0)
        assert began + 250 - request.at <= request.frame.lease <= 250
        request.answer("T")
        assert not await once.ran()


@scenario(SECTION)
async def a_bad_hold_or_key_is_refused_before_anything_is_sent(ctx: Context) -> None:
    server = await ctx.server()
    broker = await ctx.ready_broker(server)
    holds = [("hold", "job", hold, 30) for hold in (0, 0.999, 250.001, 3600)]
    keys = [("key", key, 30, 30) for key in ("", "a b", "k" * 129)]
    for field, *arguments in (*holds, *keys, ("lease", "job", 30, 251)):
        error = await broker.once(*arguments).call.failure()
        assert (error.kind, error.field) == ("invalid_input", field), arguments
    assert not server.log


@scenario(SECTION)
async def failed_work_reaches_its_caller_and_does_not_run_again(ctx: Context) -> None:
    leases = Leases(await ctx.server())
    broker = await ctx.ready_broker(leases.server)
    once = broker.once("job", 100)
    assert await once.ran()
    assert (await once.end(fail=True).failure()).kind == "work"
    await leases.until_released(JOB)
    assert not await broker.once("job", 100).ran()


@scenario(SECTION)
async def the_marker_outlasts_its_broker_and_delays_no_shutdown(ctx: Context) -> None:
    for way in "drain", "close", "leave", "return", "crash":
        leases = Leases(await ctx.server())
        driver = await ctx.own_driver() if way in ("return", "crash") else None
        broker = await ctx.ready_broker(leases.server, driver=driver)
        await run(broker, 250)
        if way == "crash":
            await leases.until_released(JOB)
            await driver.kill()
        elif way == "return":
            await driver.begin(way).answer()
        elif way == "drain":
            assert await broker.begin(way, timeout_ms=200_000).answer() == {"drained": True}
        else:
            await broker.begin(way).answer()
        ctx.forget(broker)
        for session in leases.server.sessions:
            await session.wait_closed()
        assert set(leases.released_at) == {JOB}, way
        assert not await (await ctx.ready_broker(leases.server)).once("job", 250).ran(), way


@scenario(SECTION)
async def a_run_that_outlasts_its_hold_and_lease_is_not_overlapped(ctx: Context) -> None:
    leases = Leases(await ctx.server())
    broker = await ctx.ready_broker(leases.server)
    first = broker.once("job", 8, lease=8)
    assert await first.ran()
    await asyncio.sleep(9)
    await leases.server.until(lambda: not leases.holder(MARKER), "the hold ends")
    assert not await broker.once("job", 100).ran()
    await first.end().answer()
    await leases.until_released(JOB)
    assert not await broker.once("job", 100).ran(), "the skipped call must keep its marker"


@scenario(SECTION)
async def a_living_scheduler_quietly_releases_the_marker_when_the_hold_ends(ctx: Context) -> None:
    leases = Leases(await ctx.server())
    driver = await ctx.own_driver()
    broker = await ctx.ready_broker(leases.server, driver=driver)
    logged = await log_so_far(broker, leases)
    began = now()
    await run(broker, 8)
    marker = leases.holder(MARKER)
    assert began + 9 <= marker.until <= now() + 9

    def upkeep() -> list[Request]:
        return [each for each in leases.server.log if each.frame.number == marker.token]

    await leases.server.until(upkeep, "the marker is released")
    assert (upkeep()[0].frame.opcode, upkeep()[0].at >= began + 8) == ("R", True)
    await run(broker, 8)
    await broker.close()
    assert driver.stderr() == logged


@scenario(SECTION)
async def only_a_run_that_no_host_makes_causes_a_warning(ctx: Context) -> None:
    leases = Leases(await ctx.server())
    driver = await ctx.own_driver()
    broker, other = [await ctx.ready_broker(leases.server, driver=driver) for _ in range(2)]
    leases.hold(b"hung")
    for host, key in (broker, "frequent"), (broker, "rapid"), (other, "healthy"):
        await run(host, 250, key)
    began = now()
    await run(broker, 250, "repeated")
    assert not await broker.once("repeated", 250).ran()
    stalled = now() - began >= 1  # The library then rightly takes the call for the next run.
    await asyncio.sleep(1.1)
    for key in ("frequent", "rapid", "healthy", "hung") * 2:
        assert not await broker.once(key, 250).ran()
        leases.expire(b"hung~once")
    log = await log_so_far(broker, leases)

    def warnings(key: str, text: str = "") -> int:
        return sum(key in line and text in line for line in log.splitlines())

    assert warnings("hung", "the previous run still holds") == 2
    assert [warnings(key, "make the hold shorter") for key in ("frequent", "rapid")] == [1, 1]
    assert not warnings("healthy")
    assert stalled or not warnings("repeated")


@scenario(SECTION)
async def a_halt_of_all_grants_is_no_skip(ctx: Context) -> None:
    server = await ctx.server(
        answers=lambda request: request.answer("B" if request.frame.opcode in ACQUIRE else "N")
    )
    broker = await ctx.ready_broker(server)
    assert (await broker.once("job", 6).call.failure()).kind == "busy"


@scenario(SECTION)
async def finished_work_does_not_fail_because_of_its_release(ctx: Context) -> None:
    for reply in "N", "D", None:
        server = await ctx.server()
        once = (await ctx.ready_broker(server)).once("job", 100)
        for token in 7, 8:
            (await server.next(ACQUIRE)).grant(token)
        assert await once.ran()
        end = once.end()
        release = await server.next("R")
        assert release.frame.key == JOB
        if reply:
            release.answer(reply)
        assert await end.answer() == {}


@scenario(SECTION)
async def an_outage_fails_a_scheduled_job_after_half_of_the_hold(ctx: Context) -> None:
    broker = await ctx.broker(await ctx.server(refuses_connections=True))
    began = now()
    assert (await broker.once("job", 20).call.failure()).unavailable
    assert 9.5 < now() - began < 19


@scenario(SECTION)
async def after_an_outage_the_job_runs_and_the_hold_counts_from_the_call(ctx: Context) -> None:
    server = await ctx.server(refuses_connections=True)
    once = (await ctx.broker(server)).once("job", 100)
    began = now()
    await asyncio.sleep(8)
    server.refuses_connections = False
    for key in MARKER, JOB:
        (await server.next(ACQUIRE)).answer("B")
        request = await server.next(ACQUIRE)
        assert request.frame.key == key
        if key == MARKER:
            assert began + 100 - request.at <= request.frame.lease <= 97
        request.grant(len(key))
    assert await once.ran()
    await once.end().answer()


@scenario(SECTION)
async def a_denial_or_a_drain_ends_a_scheduled_jobs_tries(ctx: Context) -> None:
    server = await ctx.server(answers=lambda request: request.answer("D"))
    broker = await ctx.ready_broker(server)
    assert (await broker.once("job", 250).call.failure()).kind == "denied"
    server.answers = lambda request: request.answer("B" if request.frame.opcode in ACQUIRE else "N")
    once = broker.once("job", 250)
    await server.until(lambda: len(server.log) > 2, "the call asks again")
    assert await broker.begin("drain", timeout_ms=200_000).answer() == {"drained": True}
    assert (await once.call.failure()).kind == "closed"


@scenario(SECTION)
async def a_marker_that_arrives_after_half_of_the_hold_runs_nothing(ctx: Context) -> None:
    server = await ctx.server()
    driver = await ctx.own_driver()
    once = (await ctx.ready_broker(server, driver=driver)).once("job", 6)
    request = await server.next(ACQUIRE)
    leases = Leases(server)
    with driver.frozen():
        await asyncio.sleep(3.1)
        leases.answer(request)
    assert (await once.call.failure()).unavailable
    await leases.until_released(MARKER)
    assert {each.frame.key for each in server.log} == {MARKER}


@scenario(SECTION)
async def a_scheduled_job_is_not_skipped_because_of_its_own_lost_grant(ctx: Context) -> None:
    async def runs(key: bytes, outage_s: float) -> None:
        server = await ctx.server()
        leases, lost = Leases(server), asyncio.Event()

        def answer(request: Request) -> None:
            if request.frame.key == key and not lost.is_set():
                lost.set()
                server.refuses_connections = True
                for session in server.cut():
                    session.end()
            # A cancel needs a commit, so the refusal of a later try overtakes it.
            delay = 0.5 if request.frame.opcode == "C" else 0
            asyncio.get_running_loop().call_later(delay, leases.answer, request)

        server.answers = answer
        once = (await ctx.ready_broker(server)).once("job", 100, lease=100)
        await lost.wait()
        await asyncio.sleep(outage_s)
        server.refuses_connections = False
        assert await once.ran(), (key, outage_s)
        await once.end().answer()

    # The longer outage outlasts the usual retries of a cancel.
    await asyncio.gather(*(runs(key, outage_s) for key in (MARKER, JOB) for outage_s in (0, 12)))
