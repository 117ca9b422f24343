import { jsonFields, ownJson } from "./json.js";
import type { KeyState, Pause } from "./state.js";

/** Why a call failed. Every library of the service uses the same kinds. */
export type ErrorKind =
  | "auth"
  | "busy"
  | "closed"
  | "conflict"
  | "denied"
  | "indeterminate"
  | "insufficient_lease"
  | "invalid_input"
  | "io"
  | "lease_lost"
  | "not_connected"
  | "protocol"
  | "timeout"
  | "unsupported";

/** Failures that pass without anyone changing the program or its settings. */
export const PASSING: readonly ErrorKind[] = ["busy", "indeterminate", "insufficient_lease"];

/** The base class of the broker's errors. Programs branch on `kind`; the message is for people. */
export class TicketError extends Error {
  override readonly name: string = "TicketError";
  /** True if the cluster did not answer. A `timeout` without this mark means that the leader found the key in use. */
  readonly unavailable: boolean;
  /** The status with which a web service should answer: 423, 429, 503, or 500 for a mistake in the program or its settings. */
  declare httpStatus: number;
  /** Present if a `timeout` or `busy` is due to an operator's pause. */
  declare readonly pause?: Pause;

  constructor(
    readonly kind: ErrorKind,
    message: string,
    options?: { cause?: unknown; unavailable?: boolean; pause?: Pause },
  ) {
    super(message, options);
    if (options?.pause) this.pause = options.pause;
    this.unavailable = options?.unavailable ?? kind === "not_connected";
  }

  /** The fields and the message. A fencing token becomes a decimal string. */
  toJSON(): Record<string, unknown> {
    return { ...jsonFields(this), message: this.message };
  }
}

const STATUSES: Partial<Record<ErrorKind, number>> = {
  timeout: 423,
  busy: 429,
  auth: 500,
  conflict: 500,
  denied: 500,
  invalid_input: 500,
  unsupported: 500,
};

Object.defineProperty(TicketError.prototype, "httpStatus", {
  configurable: true,
  get(this: TicketError) {
    return (!this.unavailable && STATUSES[this.kind]) || 503;
  },
  // Programs have long put a status of their own on the errors that they catch.
  set(value: number) {
    Object.defineProperty(this, "httpStatus", {
      value,
      writable: true,
      enumerable: true,
      configurable: true,
    });
  },
});

/** Bounds a search through an error's causes, which may form a cycle. */
export const CAUSES_MAX = 8;

/**
 * Returns the `httpStatus` of an error or of its nearest `cause` that has one, and otherwise 500.
 * It therefore also finds the lost lease behind the `AbortError` of a call that got the ticket's signal.
 */
export function httpStatus(error: unknown): number {
  let current = Object(error);
  for (let depth = 0; depth < CAUSES_MAX; depth++, current = Object(current.cause)) {
    if (Number.isInteger(current.httpStatus)) return current.httpStatus;
  }
  return 500;
}

/** An argument was refused before anything was sent. */
export class InvalidInputError extends TicketError {
  override readonly name = "InvalidInputError";

  constructor(
    readonly field: string,
    readonly value: string,
    readonly range: string,
    remedy?: string,
  ) {
    super("invalid_input", `invalid ${field} ${value}: expected ${range}${remedy ? `; ${remedy}` : ""}`);
  }
}

/**
 * The wait ran out. `state` describes the key that was in the way, if the leader reported it in time.
 * A call that `maxWaiting` or the leader refuses to queue gets this error at once, without a `state`.
 */
export class LockTimeoutError extends TicketError {
  override readonly name = "LockTimeoutError";

  constructor(
    message: string,
    readonly state?: KeyState,
    options?: { unavailable?: boolean; pause?: Pause },
  ) {
    super("timeout", message, options);
  }
}

/** The lease ended while the ticket was in use, so another caller may hold the key. */
export class LeaseLostError extends TicketError {
  override readonly name = "LeaseLostError";

  constructor(
    readonly key: string,
    readonly token: bigint,
    cause = "it ran out",
  ) {
    super("lease_lost", `the lease on ${quote(key)} was lost: ${cause}; stop the work and lock again`);
    ownJson(this);
  }
}

/** Formats a value for a message, with control characters escaped and a bounded length. */
export function quote(value: unknown): string {
  if (typeof value === "string") {
    return JSON.stringify(value.length > 160 ? `${value.slice(0, 160)}…` : value);
  }
  return value !== null && (typeof value === "object" || typeof value === "function")
    ? `(${typeof value})`
    : String(value);
}

export function messageOf(error: unknown): string {
  // In Jest's sandbox, Node's own errors are not instances of `Error`.
  const message = (error as Partial<Error> | null | undefined)?.message;
  return typeof message === "string" ? message : quote(error);
}

/** The server broke the protocol. This closes the session. */
export function malformed(what: string): TicketError {
  return new TicketError("protocol", `the server sent ${what}`);
}

export function brokerClosed(): TicketError {
  return new TicketError("closed", "the broker is closed; create a new one");
}

/** The errors of the lock calls that were waiting when their broker began to drain or close. */
export const cutShort = new WeakSet<TicketError>();
/** The errors of the lock calls that were made after that. */
export const refusedLate = new WeakSet<TicketError>();

export function refuseLateLock(): TicketError {
  const error = brokerClosed();
  refusedLate.add(error);
  return error;
}
