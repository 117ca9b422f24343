// tests/libraries/typescript runs this with the packed library and the OpenTelemetry SDK.
import assert from "node:assert/strict";
import { setImmediate, setTimeout } from "node:timers/promises";
import { context, metrics, SpanStatusCode, trace } from "@opentelemetry/api";
import { AsyncLocalStorageContextManager } from "@opentelemetry/context-async-hooks";
import {
  InMemoryMetricExporter,
  MeterProvider,
  PeriodicExportingMetricReader,
} from "@opentelemetry/sdk-metrics";
import { InMemorySpanExporter, SimpleSpanProcessor, TracerProvider } from "@opentelemetry/sdk-trace";
import { openTelemetry } from "ticketing-client/opentelemetry";
import { startTestNode } from "ticketing-client/testing";

// The broker exists before the SDK starts, as it does when a module creates it on import.
const node = await startTestNode();
const broker = await node.newBroker({ onEvent: openTelemetry() });
await setImmediate();
const [spans, measurements] = [new InMemorySpanExporter(), new InMemoryMetricExporter(1)];
context.setGlobalContextManager(new AsyncLocalStorageContextManager().enable());
trace.setGlobalTracerProvider(
  new TracerProvider({ spanProcessors: [new SimpleSpanProcessor({ exporter: spans })] }),
);
const reader = new PeriodicExportingMetricReader({ exporter: measurements });
metrics.setGlobalMeterProvider(new MeterProvider({ readers: [reader] }));

const parents = new Map();
const traced = (outcome, call) =>
  trace.getTracer("test").startActiveSpan(outcome, (span) => {
    parents.set(outcome, span.spanContext().spanId);
    return call().catch(() => {});
  });

const ticket = await traced("granted", () => broker.lock(["a", "b"]));
const began = Date.now();
await Promise.all([
  traced("timeout", () => broker.lock("a", { waitMs: 300 })),
  traced("cancelled", () => broker.lock("a", { signal: AbortSignal.timeout(10) })),
  traced("conflict", () => broker.semaphore("a", { limit: 2, weight: 2 })),
]);
const ended = Date.now();
await node.expire("a");
assert.equal(await ticket.release(), false);
await node.stop();
await traced("unavailable", () => broker.lock("a", { waitMs: 100 }));
await node.close();
const signal = AbortSignal.timeout(30_000);
while (spans.getFinishedSpans().length < parents.size) await setTimeout(10, undefined, { signal });
await reader.forceFlush();

const byOutcome = new Map(
  spans.getFinishedSpans().map((span) => [span.attributes["ticketing.outcome"], span]),
);
for (const [outcome, parent] of parents) {
  const { name, instrumentationScope, parentSpanContext, attributes, status } = byOutcome.get(outcome);
  assert.deepEqual(
    [name, instrumentationScope.name, parentSpanContext.spanId],
    ["ticketing.acquire", "ticketing", parent],
  );
  assert.equal(attributes["ticketing.key"], outcome === "granted" ? "a,b" : "a");
  assert.equal(attributes["ticketing.weight"], outcome === "conflict" ? 2 : undefined);
  assert.equal(status.code === SpanStatusCode.ERROR, ["conflict", "unavailable"].includes(outcome));
}
const ms = ([seconds, nanoseconds]) => seconds * 1000 + nanoseconds / 1e6;
const { startTime, endTime, duration } = byOutcome.get("timeout");
assert.ok(ms(startTime) >= began - 2 && ms(duration) >= 299 && ms(endTime) <= ended + 2);

const recorded = measurements.getMetrics()[0].scopeMetrics[0].metrics;
const [wait, hold, lost] = ["wait.duration", "hold.duration", "leases.lost"].map((name) =>
  recorded.find(({ descriptor }) => descriptor.name === `ticketing.${name}`),
);
assert.deepEqual(
  [wait, hold, lost].map(({ descriptor }) => descriptor.unit),
  ["s", "s", "{lease}"],
);
assert.deepEqual(
  new Set(wait.dataPoints.map(({ attributes, value }) => [attributes, value.count])),
  new Set([...parents.keys()].map((outcome) => [{ "ticketing.outcome": outcome }, 1])),
);
const [{ attributes, value }] = hold.dataPoints;
assert.deepEqual([attributes, value.count, lost.dataPoints[0].value], [{}, 1, 1]);
assert.deepEqual(value.buckets.boundaries, [0.001, 0.005, 0.01, 0.05, 0.1, 0.5, 1, 5, 10, 30, 60, 300]);
assert.ok(value.sum >= 0.3 && value.sum < 300);
console.log("checked");
