/**
 * The main entry point. Start with `TicketBroker`.
 *
 * Durations are milliseconds. A value out of range or an unknown option is refused before anything is sent. Every call
 * that waits takes a `signal` option, and rejects with the signal's reason when it aborts. An aborted lock call holds
 * nothing. `JSON.stringify` writes each `bigint` of a ticket, a key state, a holder or an error as a decimal string.
 *
 * Only Node is tested. Browsers cannot open TCP connections, so they need the HTTP gateway.
 *
 * @module ticketing-client
 */

export { type Keys, type OnceResult, TicketBroker, type Work } from "./broker.js";
export {
  type ErrorKind,
  httpStatus,
  InvalidInputError,
  LeaseLostError,
  LockTimeoutError,
  TicketError,
} from "./core/errors.js";
export { keyOf } from "./core/keys.js";
export type { Holder, KeyState, Pause } from "./core/state.js";
export { advanceMarks } from "./fencing/advance.js";
export {
  fencedTransaction,
  type TransactionHook,
  type TransactionOf,
  type TransactionOptions,
  type TransactionSource,
} from "./fencing/block.js";
export {
  type Database,
  type Fenced,
  type FenceOptions,
  type MarksOptions,
  marksSchema,
  NoTransactionError,
  type QueryFunction,
  type SchemaOptions,
  StaleSnapshotError,
  StaleTokenError,
} from "./fencing/marks.js";
export type { TlsMode } from "./net/settings.js";
export type * from "./options.js";
export type { BrokerEvent, DetailedEvent, Logger } from "./runtime/telemetry.js";
export { type ExtendOptions, type ReleaseOptions, Ticket } from "./ticket.js";
