export { type Keys, TicketBroker, type Work } from "./broker.js";
export {
  type ErrorKind,
  httpStatus,
  InvalidInputError,
  LeaseLostError,
  LockTimeoutError,
  TicketError,
} from "./core/errors.js";
export type { Holder, KeyState } from "./core/state.js";
export {
  advanceMarks,
  type Database,
  type Fenced,
  type FenceOptions,
  type MarksOptions,
  marksSchema,
  NoTransactionError,
  type QueryFunction,
  StaleTokenError,
} from "./fencing.js";
export type { TlsMode } from "./net/settings.js";
export type * from "./options.js";
export type { BrokerEvent, DetailedEvent, Logger } from "./runtime/telemetry.js";
export { type ExtendOptions, type ReleaseOptions, Ticket } from "./ticket.js";
export {
  fencedTransaction,
  type TransactionOf,
  type TransactionOptions,
  type TransactionSource,
} from "./transaction.js";
