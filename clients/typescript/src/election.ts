import { Backoff } from "./core/backoff.js";
import { type ErrorKind, TicketError } from "./core/errors.js";
import { checkingController, onAbort, sleep } from "./runtime/waiting.js";
import type { Ticket } from "./ticket.js";

/** Failures that pass without anyone changing the program or its settings. */
const PASSING: readonly ErrorKind[] = ["busy", "indeterminate", "insufficient_lease"];

/** Runs `work` whenever `campaign` has won the lock, until it ends with the lease intact or `stop` aborts. */
export async function lead(
  campaign: () => Promise<Ticket>,
  work: (ticket: Ticket, signal: AbortSignal) => unknown,
  stop: AbortSignal | undefined,
): Promise<void> {
  const backoff = new Backoff(100, 3200);
  while (!stop?.aborted) {
    let ticket: Ticket;
    try {
      ticket = await campaign();
    } catch (error) {
      if (stop?.aborted) return;
      if (!(error instanceof TicketError && PASSING.includes(error.kind))) throw error;
      await sleep(backoff.next(), stop).catch(() => {});
      continue;
    }
    backoff.reset();
    if (await serve(ticket, work, stop)) return;
  }
}

/** Returns whether the lease held until the work ended. */
async function serve(
  ticket: Ticket,
  work: (ticket: Ticket, signal: AbortSignal) => unknown,
  stop: AbortSignal | undefined,
): Promise<boolean> {
  const term = checkingController(() => ticket.lost);
  const subscriptions = [ticket.signal, stop].map((signal) => {
    if (signal?.aborted) term.abort(signal.reason);
    return onAbort(signal, () => term.abort(signal?.reason));
  });
  try {
    if (!term.signal.aborted) await work(ticket, term.signal);
    return !ticket.lost;
  } catch (error) {
    // Work that is told to stop usually throws, and libraries wrap the signal's reason in errors of their own.
    if (!term.signal.aborted) throw error;
    return false;
  } finally {
    for (const unsubscribe of subscriptions) unsubscribe();
    // If the release fails, the successor waits for the lease to end. That is no reason to fail this process.
    await ticket.release(ticket.lost ? { confirm: false } : {}).catch(() => {});
  }
}
