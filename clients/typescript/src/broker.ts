/// <reference lib="esnext.disposable" preserve="true" />

import { hostname } from "node:os";
import { basename } from "node:path";
import { acquire, type Demand } from "./acquire.js";
import { Client } from "./client.js";
import {
  checkDuration,
  checkExtension,
  checkFlag,
  checkFunction,
  checkKey,
  checkLease,
  checkOptions,
  checkToken,
  checkWork,
  invalid,
} from "./core/checks.js";
import { brokerClosed, LockTimeoutError, TicketError } from "./core/errors.js";
import { AT_ONCE, encodeHello, LEASE_S_MAX } from "./core/frames.js";
import type { KeyState } from "./core/state.js";
import { DEFAULT_MS, HOLD_OPTIONS, heldTickets, lockDemand, semaphoreDemand, tryDemand } from "./demand.js";
import { lead } from "./election.js";
import { explainTimeout, HolderLookups } from "./explanation.js";
import { adopt, inspect, watch } from "./inspection.js";
import { Access } from "./net/access.js";
import { findConfig } from "./net/config.js";
import { SEARCH_MS } from "./net/pool.js";
import type { FoundSettings, SettingsSource } from "./net/settings.js";
import { claimRun } from "./once.js";
import type {
  Abortable,
  BrokerOptions,
  ConfigOptions,
  HoldOptions,
  LeadOptions,
  LockOptions,
  OnceOptions,
  PoolOptions,
  ReadyOptions,
  SemaphoreOptions,
  WaitOptions,
  WatchOptions,
} from "./options.js";
import { keepProcessAlive, letProcessExit, noticeFreeze } from "./runtime/alarms.js";
import { now } from "./runtime/clock.js";
import { Telemetry } from "./runtime/telemetry.js";
import { onAbort, within } from "./runtime/waiting.js";
import type { Ticket } from "./ticket.js";

/** One key, or up to 16 keys that are granted together. */
export type Keys = string | readonly string[];
export type Work<T> = (ticket: Ticket) => T | PromiseLike<T>;
/** Whether `once` ran the work, and what the work returned. */
export type OnceResult<T> =
  { readonly ran: true; readonly value: T } | { readonly ran: false; readonly value?: undefined };

const BROKER_OPTIONS = ["addrs", "token", "tls", "name", "logger", "onEvent", "allowFutureDomain"];

/** How `fromConfig` tells the constructor where the settings came from. */
const sources = new WeakMap<BrokerOptions, { read: SettingsSource; found: FoundSettings }>();

/**
 * The connections to one cluster. Create one for the whole process.
 *
 * A failed call rejects with a `TicketError`, and an aborted one with its signal's reason. `await using` closes the
 * broker at the end of the block.
 *
 * - **Clock.** Leases are timed by Node's monotonic clock, plus the time for which a Linux machine was suspended. Node
 *   cannot read Linux's raw clock, so a time daemon that slows the clock by more than 0.1 % makes a lease seem that much
 *   longer.
 * - **Process exit.** A connection attempt or name look-up that is in progress delays the exit until it ends. `close`
 *   ends the attempt, but Node cannot cancel a look-up.
 * - **Threads.** Brokers and tickets cannot move to a worker thread. Use `Ticket.detach` and `adopt`.
 */
export class TicketBroker {
  readonly #client: Client;
  readonly #holders = new HolderLookups((key, graceMs) => {
    const roundTripMs = this.#client.cluster.lastResort(now())?.roundTripMs ?? 0;
    return inspect(this.#client, key, { withinMs: graceMs + roundTripMs });
  });

  /**
   * Starts to connect in the background.
   *
   * @throws TicketError `invalid_input`, or `io` for an unusable CA file.
   */
  constructor(options: BrokerOptions) {
    checkOptions(options, BROKER_OPTIONS);
    const { name = "", logger, onEvent } = options;
    if (typeof name !== "string") throw invalid("name", name, "a string");
    if (onEvent !== undefined) checkFunction("onEvent", onEvent);
    if (logger !== undefined) {
      for (const level of ["info", "warn"] as const) checkFunction(`logger.${level}`, logger?.[level]);
    }
    const telemetry = new Telemetry(logger, onEvent);
    const source = sources.get(options);
    this.#client = new Client({
      access: new Access(source?.found ?? options, source?.read, telemetry),
      hello: encodeHello(`${name || basename(process.argv[1] ?? "node")} ${hostname()} ${process.pid}`),
      allowFutureDomain: checkFlag("allowFutureDomain", options.allowFutureDomain, false),
      telemetry,
    });
  }

  /**
   * Creates a broker from `client.toml` and the `TICKETING_*` variables. The options override the variables, which
   * override the file. Unlike the command, it ignores contexts and a node's directory.
   *
   * It starts to connect in the background.
   * It reads the file again before each connection attempt, and so picks up a new token, CA or address list.
   * It uses only nodes with the file's `cluster_id`, and ignores a changed file of another cluster, with a warning.
   *
   * @throws TicketError `invalid_input` for a missing or invalid file, or `io` for an unusable CA file.
   */
  static async fromConfig(options: ConfigOptions = {}): Promise<TicketBroker> {
    checkOptions(options, ["path", ...BROKER_OPTIONS]);
    const { path, ...rest } = options;
    if (path !== undefined && typeof path !== "string") throw invalid("path", path, "a string");
    const read = await findConfig(path, rest);
    const found = await read();
    const complete = { ...rest, addrs: found.addrs };
    sources.set(complete, { read, found });
    return new TicketBroker(complete);
  }

  /** The lifetime of the cluster that the broker follows, once it has reached one. */
  get domain(): string | undefined {
    return this.#client.cluster.domain;
  }

  /**
   * Waits in the queue of a key or key set. The call keeps its position through a leader change.
   * The ticket is extended until it is released, so use `await using`, `withLock` or `finally`.
   *
   * A waiting call repeats a lost request. It reports `indeterminate` only if it cannot cancel that request by 500 ms
   * after its wait. A call without a wait reports it at once, except in a planned change of leader.
   *
   * @throws LockTimeoutError The wait ran out, or `maxWaiting` refused the call. Its `unavailable` tells an outage from a key in use.
   * @throws TicketError `busy` under lasting overload. If an operator has paused a key, either error has a `pause`.
   */
  async lock(keys: Keys, options: LockOptions = {}): Promise<Ticket> {
    return this.#waitFor(lockDemand(keys, options), options);
  }

  /**
   * Like `lock` with `waitMs: 0`, but resolves to null if a key is in use or `maxWaiting` refuses the call.
   * It waits up to 3 s for a connection, and an unreachable cluster or a paused key is still an error.
   */
  async tryLock(keys: Keys, options: Omit<LockOptions, "waitMs"> = {}): Promise<Ticket | null> {
    try {
      const demand = tryDemand(keys, options);
      this.#client.telemetry.checkUnits(options);
      return (await acquire(this.#client, demand)) ?? null;
    } catch (error) {
      if (error instanceof LockTimeoutError && !error.unavailable && !options.signal?.aborted) return null;
      throw error;
    }
  }

  /**
   * Runs `work` under a lock, releases it, and returns the result. An error from `work` precedes a lost lease, which
   * precedes a failed release.
   *
   * @throws LeaseLostError The lease was lost before `work` ended.
   */
  withLock<T>(keys: Keys, work: Work<T>): Promise<T>;
  withLock<T>(keys: Keys, options: LockOptions, work: Work<T>): Promise<T>;
  async withLock<T>(keys: Keys, second: LockOptions | Work<T>, third?: Work<T>): Promise<T> {
    const [options, work] = typeof second === "function" ? [{}, second] : [second, third as Work<T>];
    checkWork(work);
    return hold(await this.lock(keys, options), work);
  }

  /**
   * Runs a scheduled job on one of the hosts that start it. Of the calls that start within `holdMs` of the first, at most
   * one runs `work`, even if that work fails or its process ends. A call also skips while the previous run goes on.
   *
   * An outage can look like a skip only if the leader's clock runs at the wrong rate. Otherwise the call asks again
   * for half of the hold. After an outage, only the calls within half of the hold are sure to share one run. The call
   * waits up to five seconds for the reply to its release, and succeeds without one. It never waits for the hold.
   *
   * @throws TicketError With `unavailable` if the outage lasted, or `busy` with a `pause` for a paused key. `work` has not run here.
   * @throws LeaseLostError The lease was lost before `work` ended. An error from `work` precedes it.
   */
  async once<T>(key: string, options: OnceOptions, work: Work<T>): Promise<OnceResult<T>> {
    checkOptions(options, ["holdMs", "leaseMs", "autoExtendMs", "note", "signal"]);
    checkWork(work);
    const { holdMs, ...rest } = options;
    const demand = tryDemand(checkKey(key), { ...rest, confirmRelease: false });
    checkDuration("holdMs", holdMs, 1000, LEASE_S_MAX * 1000);
    this.#client.telemetry.checkUnits(options);
    const ticket = await claimRun(this.#client, demand, holdMs);
    if (!ticket) return { ran: false };
    try {
      return { ran: true, value: await hold(ticket, work, Symbol.dispose) };
    } finally {
      // A serverless platform may freeze the process as soon as this call returns.
      await this.#client.releasesEnded(ticket.key);
    }
  }

  /**
   * Like `lock`, for `weight` of the `limit` permits of a semaphore. `Ticket.slots` says which ones.
   * With `limit: "pool"`, the call uses the limit that an operator has stored in the cluster.
   */
  async semaphore(name: string, options: SemaphoreOptions | PoolOptions): Promise<Ticket> {
    return this.#waitFor(semaphoreDemand(name, options), options);
  }

  /** Like `withLock`, for `weight` of the `limit` permits of a semaphore. */
  async withSemaphore<T>(name: string, options: SemaphoreOptions | PoolOptions, work: Work<T>): Promise<T> {
    checkWork(work);
    return hold(await this.semaphore(name, options), work);
  }

  /**
   * Campaigns for `key`, and runs `work` while this process holds it. The signal that `work` gets aborts when the lease
   * is lost, `options.signal` aborts, or the broker drains or closes. After a loss, the call waits for `work` to end and
   * campaigns again, even if `work` failed before the ticket noticed the loss.
   *
   * It resolves when `options.signal` has aborted or `work` has returned with the lease intact. It rejects if `work`
   * throws with the lease intact and without having been told to stop, or if the cluster refuses the broker. If `work`
   * fails after a loss or after `options.signal` has aborted, the logger gets the error, or else `process.emitWarning`.
   *
   * @throws TicketError `closed`, after `work` has ended, if the broker drains or closes. Its `cause` is the error of
   * `work`, or undefined after a clean stop.
   */
  async lead(
    key: string,
    options: LeadOptions,
    work: (ticket: Ticket, signal: AbortSignal) => unknown,
  ): Promise<void> {
    checkOptions(options, ["leaseMs", "note", "signal"]);
    checkWork(work);
    keepProcessAlive();
    const campaign = () => this.lock(key, { ...options, waitMs: Infinity });
    await lead(this.#client, campaign, work, options.signal).finally(letProcessExit);
  }

  /**
   * Returns a key's holders and the number of its waiters, without taking a lock.
   *
   * @throws TicketError `not_connected` if no leader answers in five seconds.
   */
  async inspect(key: string, options: Abortable = {}): Promise<KeyState> {
    checkOptions(options, ["signal"]);
    return inspect(this.#client, checkKey(key), options);
  }

  /** Yields a key's state now and after each change of holders, through outages. A slow reader skips to the newest. */
  async *watch(key: string, options: WatchOptions = {}): AsyncGenerator<KeyState, void, undefined> {
    checkOptions(options, ["since", "signal"]);
    const { since, signal } = options;
    if (since !== undefined && (typeof since !== "bigint" || since < 0n || since > AT_ONCE)) {
      throw invalid("since", since, "the version of a key state");
    }
    yield* watch(this.#client, checkKey(key), since, signal);
  }

  /**
   * Takes over a grant that another process has detached, and restarts its lease with at least the old length.
   * The ticket has all slots of the grant.
   *
   * @throws LeaseLostError The grant has ended.
   */
  async adopt(key: string, token: bigint, options: HoldOptions = {}): Promise<Ticket> {
    checkOptions(options, HOLD_OPTIONS);
    this.#client.telemetry.checkUnits(options);
    return adopt(this.#client, checkKey(key), checkToken(token), {
      leaseS: options.leaseMs === undefined ? undefined : checkLease(options.leaseMs),
      autoExtendMs: checkExtension(options),
      confirmRelease: checkFlag("confirmRelease", options.confirmRelease, true),
      signal: options.signal,
    });
  }

  /**
   * Waits for a connection to the leader. Other calls wait for it themselves, so use this only at start-up, to fail
   * early or to keep the order of the first calls.
   *
   * @throws TicketError `not_connected` after the timeout, or the reason why the cluster refuses the broker.
   */
  async waitReady(options: ReadyOptions = {}): Promise<void> {
    checkOptions(options, ["timeoutMs", "signal"]);
    const timeoutMs = checkDuration("timeoutMs", options.timeoutMs ?? DEFAULT_MS, 0, Infinity);
    const { signal } = options;
    const { cluster, closeObservers } = this.#client;
    const began = now();
    const freezesBefore = noticeFreeze(began);
    const proofDue = began + timeoutMs - SEARCH_MS;
    const isReady = (time: number) => {
      const session = cluster.leaderSession(time, freezesBefore);
      // Wait for a proven session if there is time, because a short wait that follows would have none.
      return session !== undefined && !(session.isUnproven && time <= proofDue);
    };
    let check = () => {};
    const ready = new Promise<void>((resolve, reject) => {
      check = () => {
        if (signal?.aborted) reject(signal.reason);
        else if (this.#client.closing) reject(brokerClosed());
        else if (isReady(now())) resolve();
        else if (cluster.refusal) reject(cluster.refusal);
      };
    });
    const unsubscribe = onAbort(signal, check);
    for (const observers of [cluster.observers, closeObservers]) observers.add(check);
    keepProcessAlive();
    check();
    await within(timeoutMs, ready, () => {
      if (cluster.awaitsProof(began)) return;
      cluster.noteOutage();
      throw new TicketError("not_connected", `the broker is not ready: ${cluster.explain()}`);
    }).finally(() => {
      unsubscribe();
      for (const observers of [cluster.observers, closeObservers]) observers.delete(check);
      letProcessExit();
    });
  }

  /**
   * Shuts down without taking locks from running work. New lock calls fail as `closed`, waiting ones end, and the work
   * of `lead` is told to stop. Open tickets are still extended. The broker closes when the last one is released, lost or
   * detached, or after `timeoutMs` milliseconds. A leader that holds no lease gets 2 s more. A second drain has the result
   * of the first. If the work of `lead` awaits the call, it waits only for the other tickets.
   *
   * @returns False if a ticket was still open. It is not released, because its work may still run.
   */
  async drain(timeoutMs: number): Promise<boolean> {
    return this.#client.drain(checkDuration("timeoutMs", timeoutMs, 0, Infinity));
  }

  /**
   * Ends all waits, tells the work of `lead` to stop, gives pending releases up to five seconds, and disconnects.
   * Held tickets are not released, because their work may still run. They are no longer extended, so prefer `drain`.
   *
   * If a drain is running, this waits for it as a second `drain` does.
   */
  async close(): Promise<void> {
    await this.#client.drain(0);
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }

  async #waitFor(demand: Demand, options: WaitOptions): Promise<Ticket> {
    const { inside } = options;
    this.#client.telemetry.checkUnits(options);
    const began = now();
    const ticket = await acquire(this.#client, demand);
    if (ticket) return ticket;
    throw await explainTimeout(this.#holders, demand, heldTickets(inside), began);
  }
}

/** @param end `Symbol.dispose` neither waits for the release nor reports its failure. */
async function hold<T>(
  ticket: Ticket,
  work: Work<T>,
  end: typeof Symbol.dispose | typeof Symbol.asyncDispose = Symbol.asyncDispose,
): Promise<T> {
  let result: T;
  keepProcessAlive();
  try {
    // Other callers that were granted in the same turn may have blocked the event loop.
    if (ticket.lost) throw ticket.signal.reason;
    result = await work(ticket);
  } catch (error) {
    await ticket[Symbol.asyncDispose]().catch(() => {});
    throw error;
  } finally {
    letProcessExit();
  }
  await ticket[end]();
  return result;
}
