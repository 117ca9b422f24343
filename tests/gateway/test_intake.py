"""A saturated gateway serves its holders first, and refuses the acquires that it is too late for."""

import contextlib
import json
from types import SimpleNamespace

import pytest

from tests.gateway.support import queued
from ticketing.common.units import SECOND
from ticketing.gateway import handler, intake
from ticketing.gateway.intake import BATCH, BATCH_WHEN_BEHIND, Intake


async def response(reader):
    head = await reader.readuntil(b"\r\n\r\n")
    length = int(head.partition(b"Content-Length: ")[2].split()[0])
    return json.loads(await reader.readexactly(length))


@contextlib.asynccontextmanager
async def open_connections(api, held_key, count):
    """The gateway runs on the test's loop, so it finds all that the test writes without awaiting in one iteration."""
    async with contextlib.AsyncExitStack() as stack:
        streams = [
            await stack.enter_async_context(api.raw(api.encode(key=held_key, wait=0))) for _ in range(count)
        ]
        assert {(await response(reader))["code"] for reader, _ in streams} == {"timeout"}
        yield streams


@pytest.mark.costly
async def test_release_passes_a_burst_and_the_whole_burst_queues(cluster, start, key, monkeypatch):
    api = await start(cluster)
    await api.ok("acquire", key=key, lease=120)
    other = await api.ok("acquire", key=f"{key}/other", lease=120)
    async with open_connections(api, key, 4 * BATCH + 1) as ((holder_reader, holder), *buyers):
        paths, find = [], handler._find_route
        monkeypatch.setattr(
            handler, "_find_route", lambda request: paths.append(request.path) or find(request)
        )
        for _, writer in buyers:
            writer.write(api.encode(key=key, wait=120))
        holder.write(api.encode(key=other["key"], token=other["token"]).replace(b"/acquire", b"/release"))
        assert await response(holder_reader) == {"released": True}
        await queued(cluster, key, len(buyers))
        assert paths.index("/v1/release") <= 2 * BATCH


async def test_late_acquire_gets_busy_and_keeps_its_connection(cluster, start, key, monkeypatch):
    api = await start(cluster)
    await api.ok("acquire", key=key, lease=120)
    async with open_connections(api, key, 4 * BATCH) as buyers:
        monkeypatch.setattr(intake, "lasting_delay_ns", lambda *_: 2 * SECOND)
        monkeypatch.setattr(intake, "ADMIT_EVERY_NS", 60 * SECOND)
        for _, writer in buyers:
            writer.write(api.encode(key=key, wait=0))
        codes = [(await response(reader))["code"] for reader, _ in buyers]
        assert set(codes) == {"timeout", "busy"}
        reader, writer = buyers[codes.index("busy")]
        writer.write(api.encode(key=key, wait=0))
        assert (await response(reader))["code"] == "timeout"


async def test_refusal_at_max_waiting_keeps_its_connection(cluster, start, key):
    api = await start(cluster, waiting=1)
    await api.ok("acquire", key=key, lease=120)
    async with open_connections(api, key, 2) as ((_, waiter), (reader, writer)):
        waiter.write(api.encode(key=key, wait=120))
        await queued(cluster, key, 1)
        for wait, code in ((120, "busy"), (0, "timeout")):
            writer.write(api.encode(key=key, wait=wait))
            assert (await response(reader))["code"] == code


def test_backlog_keeps_its_order_and_skips_closed_connections():
    ready, started = [], []
    loop = SimpleNamespace(time=lambda: 1, call_soon=ready.append)
    backlog = Intake(loop)
    starts = [lambda _, number=number: started.append(number) for number in range(100)]
    for start in starts[:-1]:
        backlog.add(start)
    backlog.drop(starts[50])
    loop.time = lambda: 2
    ready.pop()()
    assert len(started) == BATCH + BATCH_WHEN_BEHIND
    backlog.add(starts[-1])
    while ready:
        ready.pop()()
    assert started == [*range(50), *range(51, 100)]


def test_some_late_acquires_and_all_patient_ones_are_admitted():
    loop = SimpleNamespace(time=lambda: 1)
    backlog = Intake(loop)
    assert [backlog.refuses(2 * SECOND, wait_s) for wait_s in (2, 2, 0, 30)] == [False, True, True, False]
    loop.time = lambda: 1.01
    assert not backlog.refuses(2 * SECOND, 2)


def test_a_burst_is_never_refused_but_lasting_saturation_is():
    ready, refused = [], []
    loop = SimpleNamespace(time=None, call_soon=ready.append)
    backlog = Intake(loop)
    for arrived_s in (1, 4):
        loop.time = lambda at=arrived_s: at
        for _ in range(2000):
            backlog.add(lambda delay_ns: refused.append(backlog.refuses(delay_ns, 0.4)))
    loop.time = lambda: 9
    while ready:
        ready.pop()()
    assert refused.index(True) == 2000
    assert not refused[-1]
