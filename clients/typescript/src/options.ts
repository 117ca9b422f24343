import type { ConnectionSettings } from "./net/settings.js";
import type { DetailedEvent, Logger } from "./runtime/telemetry.js";
import type { Ticket } from "./ticket.js";

export interface BrokerOptions extends ConnectionSettings {
  /** Shown to operators with the host and process id. Default: the script's file name. */
  readonly name?: string | undefined;
  /**
   * Gets connection failures, leader changes and lost leases, in the same way as `onEvent` gets events.
   * Without it, the broker logs to standard error, and only if `NODE_DEBUG=ticketing`. A lease in the wrong unit and the
   * errors of a leader's work then become process warnings.
   */
  readonly logger?: Logger | undefined;
  /**
   * A hook for metrics and traces, which must not block. It runs in the async context of the lock call that it reports,
   * so it sees that call's `AsyncLocalStorage` stores.
   *
   * The broker queues events, and delivers them between its reads and writes. A shutdown waits up to 1 s for the queue
   * and for the promises that the hook has returned. The broker logs only the hook's first exception.
   */
  readonly onEvent?: ((event: DetailedEvent) => unknown) | undefined;
  /** Accept a cluster whose first fencing token is dated over 60 days ahead. Default: false. */
  readonly allowFutureDomain?: boolean | undefined;
}

export interface ConfigOptions extends Omit<BrokerOptions, "addrs"> {
  /**
   * A `client.toml` or its directory. Default: `TICKETING_CONFIG`, and then the first `client.toml` in `.`,
   * `./ticketing-cluster` and `~/.config/ticketing`.
   */
  readonly path?: string | undefined;
  readonly addrs?: BrokerOptions["addrs"] | undefined;
}

export interface Abortable {
  /** Ends the wait at once. The call then rejects with the signal's reason, and holds nothing. */
  readonly signal?: AbortSignal | undefined;
}

export interface HoldOptions extends Abortable {
  /**
   * 1 to 250,000, rounded up to whole seconds. A crashed holder blocks the key for this long. Default: 30,000.
   * A value below 100 is probably in seconds, so the broker warns once.
   */
  readonly leaseMs?: number | undefined;
  /** Extend after each third of the lease, and after a long stall of the event loop, until the release. Default: true. */
  readonly autoExtend?: boolean | undefined;
  /**
   * Stop extending this long after the grant, so that hung work cannot hold its lock for ever.
   * The lock is then lost within one more lease. Default: no limit.
   */
  readonly autoExtendMs?: number | undefined;
  /** Make the release wait for the leader's reply. Default: true. */
  readonly confirmRelease?: boolean | undefined;
}

export interface WaitOptions extends HoldOptions {
  /** 0 tries once, and `Infinity` has no limit. Even a wait below a second ends on time. Default: 30,000. */
  readonly waitMs?: number | undefined;
  /**
   * Fail at once, without a request, if this many calls with this option already wait for one of the keys in this broker.
   * The `LockTimeoutError` says nothing about the key, which may be free. 1 or more. Default: no limit.
   */
  readonly maxWaiting?: number | undefined;
  /** Give back a grant that has less of its lease left. Default: 0. */
  readonly minWorkBudgetMs?: number | undefined;
  /** Shown with the grant: at most 256 bytes, without control characters. */
  readonly note?: string | undefined;
  /** The tickets that the caller holds while it waits. The request may pass waiters that wait for them. */
  readonly inside?: Ticket | readonly Ticket[] | undefined;
}

export interface LockOptions extends WaitOptions {
  /** Be one of many readers of a single key. Default: false. */
  readonly shared?: boolean | undefined;
}

export interface SemaphoreOptions extends WaitOptions {
  /** How many permits exist: 1 to 10,000. */
  readonly limit: number;
  /**
   * How many permits to take: 1 to `limit`. The call gets all of them or none, in arrival order, under one lease and one
   * fencing token. Above 1, it fails as `unsupported` until the cluster's upgrade to 2.0 is finished. Default: 1.
   */
  readonly weight?: number | undefined;
  /** Wait, instead of failing, while the semaphore is in use with another limit. Default: false. */
  readonly allowOtherLimits?: boolean | undefined;
}

/** The options of a semaphore whose limit an operator has stored in the cluster, with `ticketing pool set`. */
export interface PoolOptions extends Omit<SemaphoreOptions, "limit" | "allowOtherLimits"> {
  /** The call fails as `conflict` if there is no such pool, and as `busy` if the pool is too small for its weight. */
  readonly limit: "pool";
}

/** All options except `holdMs` apply to the lock on the job's key. */
export interface OnceOptions extends Pick<WaitOptions, "leaseMs" | "autoExtendMs" | "note" | "signal"> {
  /**
   * For how long after this call's start the other calls skip: 1,000 to 250,000. Choose more than twice the difference
   * between the hosts' start times, and a few seconds less than the job's period.
   */
  readonly holdMs: number;
}

export interface LeadOptions extends Pick<WaitOptions, "leaseMs" | "note"> {
  /** Ends the campaign, and tells running work to stop. */
  readonly signal?: AbortSignal | undefined;
}

export interface WatchOptions extends Abortable {
  /** Skip the first state if it has this version. */
  readonly since?: bigint | undefined;
}

export interface ReadyOptions extends Abortable {
  /** Default: 30,000. */
  readonly timeoutMs?: number | undefined;
}
