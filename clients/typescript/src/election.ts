import type { Client } from "./client.js";
import { Backoff } from "./core/backoff.js";
import { brokerClosed, type ErrorKind, messageOf, quote, TicketError } from "./core/errors.js";
import { Reporter } from "./runtime/telemetry.js";
import { checkingController, onAbort, sleep } from "./runtime/waiting.js";
import type { Ticket } from "./ticket.js";

type LeaderWork = (ticket: Ticket, signal: AbortSignal) => unknown;

interface Term {
  /** Whether the work ended by itself, with the lease intact. */
  readonly complete: boolean;
  /** What the work threw. It is `clean` if it only repeats the request to stop. */
  readonly failure: { readonly error: unknown; readonly clean: boolean } | undefined;
}

/** Bounds the search through an error's causes, which may form a cycle. */
const CAUSES_MAX = 8;
/** Failures that pass without anyone changing the program or its settings. */
const PASSING: readonly ErrorKind[] = ["busy", "indeterminate", "insufficient_lease"];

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
      const { complete, failure } = await serve(client, ticket, work, ending.signal);
      if (complete && failure) throw failure.error;
      if (complete) return;
      if (!failure) continue;
      const outcome = failure.clean ? "stopped" : "failed";
      const problem = `the leader's work for ${quote(ticket.key)} ${outcome} as its term ended: ${messageOf(failure.error)}`;
      if (client.closing && !stop?.aborted)
        throw new TicketError("closed", problem, failure.clean ? {} : { cause: failure.error });
      if (failure.clean) continue;
      new Reporter(client.telemetry, ticket.keys).warnAlways(problem);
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
  let failure: Term["failure"];
  try {
    if (!term.signal.aborted) await client.leaders.run(ticket, () => work(ticket, term.signal));
  } catch (error) {
    const clean = term.signal.aborted && repeatsStop(error, [ending.reason, ticket.signal.reason]);
    failure = { error, clean };
  }
  const stopped = term.signal.aborted;
  for (const unsubscribe of subscriptions) unsubscribe();
  // The work can notice a revoked lease before the ticket does, for example through fencing. The reply then shows it.
  // If the release fails, the successor waits for the lease to end. That is no reason to fail this process.
  const held = await ticket.release({ confirm: !ticket.lost }).catch(() => !(failure && ticket.lost));
  return { complete: held && !stopped, failure };
}

/** Work that is told to stop usually throws the signal's reason, which libraries wrap or replace with their own error. */
function repeatsStop(error: unknown, reasons: readonly unknown[], depth = 0): boolean {
  if (error === undefined || depth === CAUSES_MAX) return false;
  if (reasons.includes(error)) return true;
  const { name, code, cause } = Object(error);
  if (cause !== undefined) return repeatsStop(cause, reasons, depth + 1);
  // Work that wraps a refused lock reports a step that it could not do.
  if (error instanceof TicketError)
    return depth === 0 && (error.kind === "closed" || (error.kind === "indeterminate" && !error.unavailable));
  // A `DOMException` is the reason of another signal, such as the timeout of a last save.
  return code === "ERR_CANCELED" || (name === "AbortError" && !(error instanceof DOMException));
}
