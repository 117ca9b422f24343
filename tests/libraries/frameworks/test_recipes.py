"""The leader election, rate limit and OpenTelemetry recipes of the frameworks guide."""

import asyncio
import json
import time

import pytest

from tests.support.runbook import examples

pytestmark = pytest.mark.process

COLLECT_TELEMETRY = """
import asyncio, contextlib, json, time
from opentelemetry.sdk.metrics import MeterProvider
from opentelemetry.sdk.metrics.export import InMemoryMetricReader
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from ticketing import LeaseLost, LockTimeout

reader, exporter, provider = InMemoryMetricReader(), InMemorySpanExporter(), TracerProvider()
metrics.set_meter_provider(MeterProvider([reader]))
provider.add_span_processor(SimpleSpanProcessor(exporter))
trace.set_tracer_provider(provider)
request = trace.get_tracer("application").start_as_current_span

async def give_up():
    with request("cancelled"), contextlib.suppress(TimeoutError):
        async with asyncio.timeout(0.2), broker.lock("taken"):
            pass

with request("granted"), contextlib.suppress(LeaseLost), broker.lock_all(["a", "b"]) as ticket:
    broker.release_sync("a", ticket.token)
with request("timeout"), contextlib.suppress(LockTimeout):
    broker.lock("taken", wait=0.2).acquire_sync()
asyncio.run(give_up())
cut_off = TicketBroker(["127.0.0.1:1"], on_event=record)
with cut_off, request("unavailable"), contextlib.suppress(LockTimeout):
    cut_off.lock("free", wait=0.2).acquire_sync()
broker.close()

spans = {span.context.span_id: span for span in exporter.get_finished_spans()}
(scope,) = reader.get_metrics_data().resource_metrics[0].scope_metrics
print(json.dumps({
    "spans": {
        parent.name: [
            dict(span.attributes),
            span.status.is_ok,
            (span.end_time - span.start_time) / 1e9,
            (span.start_time - parent.start_time) / 1e9,
        ]
        for span in spans.values() if span.name == "ticketing.acquire" for parent in [spans[span.parent.span_id]]
    },
    "points": sorted(
        [metric.name, list(point.attributes.values()), getattr(point, "count", None) or point.value]
        for metric in scope.metrics for point in metric.data.data_points
    ),
}))
"""


def test_rate_limit_admits_ten_calls_a_second(rival):
    names = {"broker": rival}
    exec(examples("clients/python/README.md", "Limit a rate")[0], names)
    calls = []
    for _ in range(21):
        asked = time.monotonic()
        names["wait_for_turn"]()
        calls.append((asked, time.monotonic()))
    assert all(granted - asked >= 1 for (asked, _), (_, granted) in zip(calls, calls[10:], strict=False))
    assert calls[20][1] - calls[0][0] >= 2


def test_opentelemetry_records_each_wait_under_its_callers_span(apps, rival):
    with rival.lock("taken"):
        output = apps.python(
            "-c", examples("clients/python/README.md", "Trace with OpenTelemetry")[0] + COLLECT_TELEMETRY
        )
    found = json.loads(output)
    keys = {"cancelled": "taken", "granted": "a,b", "timeout": "taken", "unavailable": "free"}
    assert found["spans"].keys() == keys.keys()
    for outcome, (attributes, ok, seconds, after_parent) in found["spans"].items():
        assert attributes == {"ticketing.key": keys[outcome], "ticketing.outcome": outcome}
        assert ok == (outcome != "unavailable")
        assert seconds > (0.19 if outcome in ("timeout", "unavailable") else 0)
        assert after_parent > -0.01
    assert found["points"] == [
        ["ticketing.hold.duration", [], 1],
        ["ticketing.leases.lost", [], 1],
        *(["ticketing.wait.duration", [outcome], 1] for outcome in keys),
    ]


async def test_followers_find_each_leader(rival):
    names, seen = {"broker": rival}, asyncio.Queue()
    exec(examples("clients/python/README.md", "See who holds a key")[1], names)
    resign = {"a:1": asyncio.Event(), "b:1": asyncio.Event()}

    def campaign(address):
        return rival.lead("leader", lambda _ticket: resign[address].wait(), lease=3, note=address)

    async def until_leader(address):
        while await seen.get() != address:
            pass

    async with asyncio.timeout(60), asyncio.TaskGroup() as tasks:
        follower = tasks.create_task(names["follow"](seen.put_nowait))
        await until_leader(None)
        tasks.create_task(campaign("a:1"))
        await until_leader("a:1")
        tasks.create_task(campaign("b:1"))
        await rival.release(
            "leader", (await rival.inspect("leader")).holders[0].token
        )  # as if it had expired
        await until_leader("b:1")
        resign["b:1"].set()
        await until_leader("a:1")
        resign["a:1"].set()
        await until_leader(None)
        follower.cancel()
