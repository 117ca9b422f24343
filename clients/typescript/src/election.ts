import type { Client } from "./client.js";
import { Backoff } from "./core/backoff.js";
import {
  brokerClosed,
  CAUSES_MAX,
  cutShort,
  messageOf,
  PASSING,
  quote,
  refusedLate,
  TicketError,
} from "./core/errors.js";
import { Reporter } from "./runtime/telemetry.js";
import { checkingController, onAbort, sleep } from "./runtime/waiting.js";
import type { Ticket } from "./ticket.js";

type LeaderWork = (ticket: Ticket, signal: AbortSignal) => unknown;

interface Term {
  /** Whether the work ended by itself, with the lease intact. */
  readonly complete: boolean;
  readonly thrown: { readonly error: unknown; readonly meaning: Meaning } | undefined;
}

/**
 * What an error of the work says. An `echo` is the request to stop itself. An `effect` is what the stop does to
 * ordinary work, but a last save could end like that too, so it is logged. Both are a clean stop.
 */
type Meaning = "echo" | "effect" | "failure";

/** Runs `work` whenever `campaign` has won the lock, until it ends with the lease intact, `stop` aborts or the broker closes. */
export async function lead(
  client: Client,
  campaign: () => Promise<Ticket>,
  work: LeaderWork,
  stop: AbortSignal | undefined,
): Promise<void> {
  const ending = new AbortController();
  const unsubscribe = onAbort(stop, () => ending.abort(stop?.reason));
  const backoff = new Backoff(100, 1000);
  client.elections.add(ending);
  try {
    while (!stop?.aborted) {
      if (client.closing) throw brokerClosed();
      const ticket = await campaign().catch(async (error) => {
        const passing = error instanceof TicketError && PASSING.includes(error.kind);
        if (!passing && !ending.signal.aborted) throw error;
        await sleep(backoff.next(), ending.signal).catch(() => {});
      });
      if (!ticket) continue;
      backoff.reset();
      const { complete, thrown } = await serve(client, ticket, work, ending.signal);
      if (complete && thrown) throw thrown.error;
      if (complete) return;
      if (!thrown) continue;
      const { error, meaning } = thrown;
      const outcome = meaning === "failure" ? "failed" : "stopped";
      const problem = `the leader's work for ${quote(ticket.key)} ${outcome} as its term ended: ${messageOf(error)}`;
      const reporter = new Reporter(client.telemetry, ticket.keys);
      if (client.closing && !stop?.aborted) {
        if (meaning === "effect") {
          const name = Object(error).name ?? "Error";
          reporter.warnAlways(`the work stopped while the broker was closing: ${name}: ${messageOf(error)}`);
          await client.telemetry.flush();
        }
        throw new TicketError("closed", problem, meaning === "failure" ? { cause: error } : {});
      }
      if (meaning === "echo") continue;
      reporter.warnAlways(problem);
      if (stop?.aborted) await client.telemetry.flush();
    }
  } finally {
    unsubscribe();
    client.elections.delete(ending);
  }
}

async function serve(client: Client, ticket: Ticket, work: LeaderWork, ending: AbortSignal): Promise<Term> {
  const term = checkingController(() => ticket.lost);
  const subscriptions = [ticket.signal, ending].map((signal) => {
    if (signal.aborted) term.abort(signal.reason);
    return onAbort(signal, () => term.abort(signal.reason));
  });
  let thrown: Term["thrown"];
  try {
    if (!term.signal.aborted) await client.leaders.run(ticket, () => work(ticket, term.signal));
  } catch (error) {
    const meaning = term.signal.aborted ? meaningOf(error, [ending.reason, ticket.signal.reason]) : "failure";
    thrown = { error, meaning };
  }
  const stopped = term.signal.aborted;
  for (const unsubscribe of subscriptions) unsubscribe();
  // The work can notice a revoked lease before the ticket does, for example through fencing. The reply then shows it.
  // If the release fails, the successor waits for the lease to end. That is no reason to fail this process.
  const held = await ticket.release({ confirm: !ticket.lost }).catch(() => !(thrown && ticket.lost));
  return { complete: held && !stopped, thrown };
}

/** Work that is told to stop usually throws the signal's reason, which libraries wrap or replace with their own error. */
function meaningOf(error: unknown, reasons: readonly unknown[], depth = 0): Meaning {
  if (error === undefined || depth === CAUSES_MAX) return "failure";
  if (reasons.includes(error)) return "echo";
  const { name, code, cause } = Object(error);
  // This is how Node's own functions reject with a signal's reason.
  if (depth === 0 && name === "AbortError" && cause !== undefined && reasons.includes(cause)) return "echo";
  if (cause !== undefined) return meaningOf(cause, reasons, depth + 1) === "failure" ? "failure" : "effect";
  if (error instanceof TicketError) {
    // A lock that the work asks for after the stop is a last step, which it could not do.
    if (refusedLate.has(error)) return "failure";
    return cutShort.has(error) || (depth === 0 && error.kind === "closed") ? "effect" : "failure";
  }
  // The work may have forwarded the stop to another signal.
  return name === "AbortError" || code === "ERR_CANCELED" ? "effect" : "failure";
}
