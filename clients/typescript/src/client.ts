import { brokerClosed, TicketError } from "./core/errors.js";
import { Cluster, type ClusterOptions } from "./net/cluster.js";
import type { Session } from "./net/session.js";
import { RETRY_MS, Retrier, type Retry } from "./retrier.js";
import { type Alarm, keepProcessAlive, letProcessExit } from "./runtime/alarms.js";
import { Awaiters } from "./runtime/awaiters.js";
import { now } from "./runtime/clock.js";
import { Reporter, type Telemetry } from "./runtime/telemetry.js";
import { OpenSet, within } from "./runtime/waiting.js";
import { WaitingCalls } from "./waiting-calls.js";

/** How long `close` waits for the work of `lead` to stop, so that its key is released instead of expiring. */
const RESIGN_MS = 500;
/** How long a drain waits for work that holds no lease. Its successor may already be working. */
const GRACE_MS = 2000;
const POLL_MS = 20;

/** A release that its caller does not wait for, or the cancel of a request that may have been granted. */
export interface UnconfirmedRelease {
  readonly retry: Pick<Retry, "done" | "isOn">;
  /** Undefined for a cancel, which holds back only requests that cannot queue. */
  readonly limit: number | undefined;
  /** Resolves when the release has been answered or has failed. */
  readonly ended: Promise<unknown>;
  /** An acquire waits for it, so later ones for the same keys must wait too, or they would pass it. */
  holdsBack?: boolean;
}

/** What the calls and tickets of one broker share. */
export class Client {
  readonly cluster: Cluster;
  readonly retrier: Retrier;
  readonly telemetry: Telemetry;
  readonly waitingCalls: WaitingCalls;
  /** Called when the broker begins to drain or close. */
  readonly closeObservers = new Set<() => void>();
  /** The controllers that stop the running calls of `lead`. Each stays here until its call's last release. */
  readonly elections = new OpenSet<AbortController>();
  /** The running work of `lead` by ticket, and the tickets whose work has awaited the drain. */
  readonly leaders = new Awaiters<object>();
  readonly #excused = new Set<object>();
  /** The tickets that are not lost or detached, and whose release has not begun. */
  readonly tickets = new OpenSet<object>();
  /** The alarms that release the markers of `once`. After the broker closes, those markers expire. */
  readonly markers = new Set<Alarm>();
  /** When the latest of those markers was granted, by its job's key. */
  readonly markedAt = new Map<string, number>();
  /** The jobs that have had the warning about their hold. */
  readonly warnedJobs = new Set<string>();
  readonly #unconfirmed = new Map<string, Set<UnconfirmedRelease>>();
  #shutdown: Promise<boolean> | undefined;
  #closed = false;

  constructor(options: Omit<ClusterOptions, "orphaned">) {
    this.telemetry = options.telemetry;
    this.cluster = new Cluster({
      ...options,
      orphaned: ({ token, key }, domain) => this.discard(token, key, domain),
    });
    this.retrier = new Retrier(this.cluster);
    this.waitingCalls = new WaitingCalls(this.cluster);
  }

  /** Whether the broker refuses new tickets. */
  get closing(): boolean {
    return this.#shutdown !== undefined;
  }

  /** Whether it also refuses extensions and inspections. */
  get closed(): boolean {
    return this.#closed;
  }

  /** Releases a grant that no caller will see. */
  discard(
    token: bigint,
    key: string,
    domain: string | undefined,
    reporter = new Reporter(this.telemetry, [key]),
  ): void {
    this.retrier.submit({
      request: { op: "release", id: token, key },
      domain,
      settle: (result) => result instanceof TicketError && reporter.warnBlocked(result),
    });
  }

  addUnconfirmed(keys: readonly string[], release: UnconfirmedRelease): void {
    for (const key of keys) {
      this.#unconfirmed.set(key, (this.#unconfirmed.get(key) ?? new Set()).add(release));
    }
    release.ended.then(() => {
      for (const key of keys) {
        const open = this.#unconfirmed.get(key);
        if (open?.delete(release) && open.size === 0) this.#unconfirmed.delete(key);
      }
    });
  }

  /**
   * Returns an unconfirmed release that could get an acquire refused, which must therefore wait for it.
   * A request that can queue is safe behind the release on the same session.
   */
  releaseInTheWay(
    keys: readonly string[],
    limit: number,
    queues: boolean,
    session: Session,
  ): UnconfirmedRelease | undefined {
    if (this.#unconfirmed.size === 0) return undefined;
    const release = keys
      .flatMap((key) => [...(this.#unconfirmed.get(key) ?? [])])
      .find(({ retry, limit: own, holdsBack }) => {
        const safe = queues && (own === undefined || (own === limit && retry.isOn(session)));
        return holdsBack || (!retry.done && !safe);
      });
    if (release?.limit !== undefined) {
      release.holdsBack = true;
      const further = keys.filter((key) => !this.#unconfirmed.get(key)?.has(release));
      if (further.length > 0) this.addUnconfirmed(further, release);
    }
    return release;
  }

  /** Resolves once the unconfirmed releases of a key have been answered or have failed. */
  async releasesEnded(key: string): Promise<void> {
    await Promise.all([...(this.#unconfirmed.get(key) ?? [])].map(({ ended }) => ended));
  }

  /**
   * Closes once no ticket is open, or after `timeoutMs`. Returns whether none was open.
   * The first call decides how long the work gets, and later ones wait for it.
   */
  async drain(timeoutMs: number): Promise<boolean> {
    if (!this.#shutdown) {
      keepProcessAlive();
      this.#closed = timeoutMs === 0 || this.tickets.size + this.elections.size === 0;
      this.#shutdown = Promise.resolve()
        .then(() => this.#shutDown(timeoutMs))
        .finally(letProcessExit);
      // Both loops run application code, which may call this method again.
      for (const election of this.elections) election.abort(brokerClosed());
      for (const observer of [...this.closeObservers]) observer();
    }
    // A leader that awaits this call cannot release its key, so it waits only for the other tickets.
    while (!this.#closed && this.elections.size > 0) {
      await within<unknown>(POLL_MS, this.#shutdown, () => {});
      const own = this.leaders.current().filter((ticket) => this.tickets.has(ticket));
      for (const ticket of own) this.#excused.add(ticket);
      if (own.length === 0 || this.retrier.releasing) continue;
      if ([...this.tickets].every((ticket) => this.#excused.has(ticket))) return !this.#closed;
    }
    return this.#shutdown;
  }

  async #shutDown(timeoutMs: number): Promise<boolean> {
    if (!this.#closed) {
      const deadline = now() + timeoutMs;
      await this.tickets.emptied(timeoutMs);
      await this.elections.emptied(Math.min(GRACE_MS, deadline - now()));
    }
    const drained = this.tickets.size === 0;
    this.#closed = true;
    const end = now() + RETRY_MS;
    await this.elections.emptied(RESIGN_MS);
    for (const alarm of this.markers) alarm.clear();
    await this.retrier.stop(end - now());
    this.cluster.stop();
    await this.telemetry.flush();
    return drained;
  }
}
