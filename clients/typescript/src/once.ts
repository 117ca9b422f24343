/**
 * Decides which host runs a scheduled job. A marker prevents repetition, and the job's own key prevents overlap.
 *
 * - A marker that arrived in time is never released before the end of the hold, and nothing waits for that release.
 *   Only a pause of the job's key frees it early, because no host has made that run.
 * - A try is sent only after the leader has taken back all earlier ones, so a call never skips because of its own grant.
 */

import { acquire, type Demand, type Undo } from "./acquire.js";
import type { Client } from "./client.js";
import { pausedError } from "./core/controls.js";
import { brokerClosed, LockTimeoutError, PASSING, quote, TicketError } from "./core/errors.js";
import { EXCLUSIVE, LEASE_S_MAX } from "./core/frames.js";
import { markerOf } from "./core/keys.js";
import { Alarm, keepProcessAlive, letProcessExit } from "./runtime/alarms.js";
import { now } from "./runtime/clock.js";
import { abortable, onAbort, sleep, within } from "./runtime/waiting.js";
import type { Ticket } from "./ticket.js";

const PAUSE_MS = 100;
/** Further markers expire instead of being released. */
const MARKERS_MAX = 10_000;
const WARNED_JOBS_MAX = 1000;
/** A call this soon after a marker's grant repeats the same run, and is not the schedule's next one. */
const SAME_RUN_MS = 1000;

/** Resolves to the ticket of the job's key, or to undefined if this call must skip the run. */
export async function claimRun(client: Client, job: Demand, holdMs: number): Promise<Ticket | undefined> {
  const [key] = job.keys;
  const start = now();
  const end = start + holdMs;
  const deadline = end - holdMs / 2;
  const stop = new AbortController();
  const closing = () => stop.abort(brokerClosed());
  const unsubscribe = onAbort(job.signal, () => stop.abort(job.signal?.reason));
  let freeMarker: (() => Promise<unknown>) | undefined;
  client.closeObservers.add(closing);
  keepProcessAlive();
  try {
    const marker = await tryUntil(client, deadline, stop.signal, () => ({
      ...job,
      keys: [markerOf(key)],
      // The extra second lets the release precede the expiry.
      leaseS: Math.min(LEASE_S_MAX, Math.max(0, Math.ceil((end - now()) / 1000)) + 1),
      autoExtendMs: 0,
    }));
    if (!marker) {
      warnOfOwnMarker(client, key, start);
      return undefined;
    }
    if (now() > deadline) {
      await marker.release({ confirm: false }).catch(() => {});
      throw grantedLate(key);
    }
    freeMarker = keepUntil(client, key, marker, end);
    const ticket = await tryUntil(client, deadline, stop.signal, () => job);
    if (!ticket) warnOfOverlap(client, key);
    return ticket;
  } catch (error) {
    if (!(error instanceof TicketError && error.pause) || stop.signal.aborted) throw error;
    await freeMarker?.();
    throw pausedError("busy", { ...error.pause, key });
  } finally {
    unsubscribe();
    client.closeObservers.delete(closing);
    letProcessExit();
  }
}

async function tryUntil(
  client: Client,
  deadline: number,
  stop: AbortSignal,
  demand: () => Demand,
): Promise<Ticket | undefined> {
  for (;;) {
    const undos: Undo[] = [];
    try {
      return await acquire(client, { ...demand(), undos });
    } catch (error) {
      stop.throwIfAborted();
      if (!mayPass(error)) throw error;
      const pause = async () => {
        await sleep(PAUSE_MS, stop);
        if (now() >= deadline) throw error;
      };
      // A lock gives up on its cancel after five seconds, but the grant can outlast a longer outage.
      for (const undo of undos) {
        for (let ended = undo.ended ?? submit(client, undo).ended; ; ended = submit(client, undo).ended) {
          const failure = await within(deadline - now(), abortable(ended, stop), () => error);
          if (!failure) break;
          if (!mayPass(failure)) throw failure;
          await pause();
        }
      }
      await pause();
    }
  }
}

function mayPass(error: unknown): error is TicketError {
  return error instanceof TicketError && !error.pause && (error.unavailable || PASSING.includes(error.kind));
}

function warnOfOverlap(client: Client, job: string): void {
  client.telemetry.warnAlways(
    `no host runs ${quote(job)} this time, because the previous run still holds its key; ` +
      "if that run hangs, find it with `ticketing locks show` and stop it",
  );
}

function warnOfOwnMarker({ markedAt, warnedJobs, telemetry }: Client, job: string, start: number): void {
  const granted = markedAt.get(job);
  if (granted === undefined || start - granted < SAME_RUN_MS) return;
  if (warnedJobs.has(job) || warnedJobs.size >= WARNED_JOBS_MAX) return;
  warnedJobs.add(job);
  telemetry.warnAlways(
    `skipped ${quote(job)}, because this broker still holds the marker of its earlier call; ` +
      "make the hold shorter than the schedule's interval",
  );
}

/** Releases the marker at `end`. Returns a function that does so at once, and resolves when the leader has answered. */
function keepUntil(client: Client, job: string, marker: Ticket, end: number): () => Promise<unknown> {
  const { key, token, domain } = marker;
  const granted = now();
  const free = () => {
    alarm.clear();
    if (client.markedAt.get(job) === granted) client.markedAt.delete(job);
    client.markers.delete(alarm);
    const release = submit(client, { request: { op: "release", id: token, key }, domain });
    client.addUnconfirmed([key], { ...release, limit: EXCLUSIVE });
    return release.ended;
  };
  const alarm = new Alarm(free);
  marker.detach();
  if (!client.closing && client.markers.size < MARKERS_MAX) {
    client.markedAt.set(job, granted);
    client.markers.add(alarm);
    alarm.set(end);
  }
  return free;
}

/** Sends a cancel or release whose failure causes no warning, and for which no shutdown waits. */
function submit(client: Client, { request, domain }: Undo) {
  const { promise: ended, resolve } = Promise.withResolvers<TicketError | undefined>();
  const settle = (result: unknown) => resolve(result instanceof TicketError ? result : undefined);
  return { retry: client.retrier.submit({ request, domain, background: true, settle }), ended };
}

function grantedLate(key: string): TicketError {
  return new LockTimeoutError(
    `cannot run ${quote(key)}: the grant arrived after half of the hold, so another host may have run the job already; ` +
      "raise holdMs, and look for an outage or a blocked event loop",
    undefined,
    { unavailable: true },
  );
}
