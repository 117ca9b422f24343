/**
 * The `opentelemetry` entry point. Only this one needs `@opentelemetry/api`.
 *
 * @module ticketing-client/opentelemetry
 */

import { type MeterProvider, metrics, SpanStatusCode, type TracerProvider, trace } from "@opentelemetry/api";
import { checkOptions } from "./core/checks.js";
import type { DetailedEvent } from "./runtime/telemetry.js";

export interface OpenTelemetryOptions {
  /** Default: the global provider. */
  readonly tracerProvider?: TracerProvider | undefined;
  /** Default: the global provider. */
  readonly meterProvider?: MeterProvider | undefined;
}

const SCOPE = "ticketing";
const BUCKETS_S = [0.001, 0.005, 0.01, 0.05, 0.1, 0.5, 1, 5, 10, 30, 60, 300];
const EXPECTED_OUTCOMES = ["granted", "timeout", "cancelled"];

/**
 * Returns an `onEvent` hook that records a span for each wait, histograms of wait and hold times, and a count of lost
 * leases. Keys appear only on spans, because each value of a metric's attribute costs a time series.
 */
export function openTelemetry(options: OpenTelemetryOptions = {}): (event: DetailedEvent) => void {
  checkOptions(options, ["tracerProvider", "meterProvider"]);
  let instruments: ReturnType<typeof createInstruments> | undefined;
  return (event) => {
    // A meter or a tracer from before the SDK's start can record nothing for ever, so each event looks them up.
    const provider = options.meterProvider ?? metrics.getMeterProvider();
    if (instruments?.provider !== provider) instruments = createInstruments(provider);
    const { kind, durationMs, time, weight = 1 } = event;
    if (event.endsHold) instruments.hold.record(durationMs / 1000);
    if (kind === "lost") instruments.lost.add(1);
    if (kind !== "acquired" && kind !== "failed") return;

    const outcome = outcomeOf(event);
    instruments.wait.record(durationMs / 1000, { "ticketing.outcome": outcome });
    const tracer = (options.tracerProvider ?? trace).getTracer(SCOPE);
    const span = tracer.startSpan("ticketing.acquire", {
      startTime: time - durationMs,
      attributes: {
        "ticketing.key": event.keys.join(","),
        "ticketing.outcome": outcome,
        ...(weight > 1 && { "ticketing.weight": weight }),
      },
    });
    if (!EXPECTED_OUTCOMES.includes(outcome)) span.setStatus({ code: SpanStatusCode.ERROR });
    span.end(time);
  };
}

function outcomeOf({ kind, detail, unavailable }: DetailedEvent): string {
  if (kind === "acquired") return "granted";
  return unavailable ? "unavailable" : detail;
}

function createInstruments(provider: MeterProvider) {
  const meter = provider.getMeter(SCOPE);
  const histogram = (name: string, description: string) =>
    meter.createHistogram(name, { description, unit: "s", advice: { explicitBucketBoundaries: BUCKETS_S } });
  return {
    provider,
    wait: histogram("ticketing.wait.duration", "Time spent waiting for a lock"),
    hold: histogram("ticketing.hold.duration", "Time for which a lock was held"),
    lost: meter.createCounter("ticketing.leases.lost", {
      description: "Leases lost before their release",
      unit: "{lease}",
    }),
  };
}
