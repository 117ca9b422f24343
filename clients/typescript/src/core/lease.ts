/** Lease arithmetic. All times are milliseconds on the elapsed clock. */

/** Allows for the rate errors of the client's and the leader's clocks. */
const RATE = 0.998;

/** The time until which a grant is certainly held. */
export function grantEnd(sentAt: number, readAt: number, waitedMs: number, leaseMs: number): number {
  return Math.min(sentAt + RATE * (waitedMs + leaseMs), readAt + RATE * leaseMs);
}

/** The time until which a confirmed extension certainly holds. */
export function extensionEnd(sentAt: number, leaseMs: number): number {
  return sentAt + RATE * leaseMs;
}

/** Whether the leader can have queued a request for as long as it reports. */
export function isPossibleWait(sentAt: number, readAt: number, waitedMs: number): boolean {
  return waitedMs <= 1.003 * (readAt - sentAt) + 2;
}

/** Automatic extension starts when a third of the lease has passed. */
export function extensionDue(end: number, leaseMs: number): number {
  return end - (2 / 3) * RATE * leaseMs;
}

/** Short leases get short attempts, so that a second attempt still fits. */
export function extensionAttemptMs(remainingMs: number): number {
  return Math.min(1500, Math.max(250, remainingMs / 3));
}

/** A ticket that could not look at its lease for this long is extended at once. */
export function stallMs(leaseMs: number): number {
  return Math.max(1000, leaseMs / 5);
}
