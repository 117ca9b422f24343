/// <reference lib="esnext.disposable" preserve="true" />

import type { Client } from "./client.js";
import { checkFlag, checkLease, checkOptions, invalid } from "./core/checks.js";
import { brokerClosed, LeaseLostError, quote, TicketError } from "./core/errors.js";
import { SHARED } from "./core/frames.js";
import { extensionAttemptMs, extensionDue, stallMs } from "./core/lease.js";
import type { Cluster } from "./net/cluster.js";
import type { Plan, Retry, Success } from "./retrier.js";
import { Alarm } from "./runtime/alarms.js";
import { now } from "./runtime/clock.js";
import { nextTick } from "./runtime/host.js";
import type { Reporter } from "./runtime/telemetry.js";
import { abortable, checkingController } from "./runtime/waiting.js";

export interface ReleaseOptions {
  /** With false, the call returns without waiting for the leader's reply. Default: the lock's `confirmRelease`. */
  readonly confirm?: boolean | undefined;
  /** Stops the wait for the reply. The release itself goes on. */
  readonly signal?: AbortSignal | undefined;
}

export interface ExtendOptions {
  /** 1 to 250,000, rounded up to whole seconds. Default: the ticket's lease. */
  readonly leaseMs?: number | undefined;
  /** Stops the wait for the reply. The extension itself goes on. */
  readonly signal?: AbortSignal | undefined;
}

/** @internal */
export interface Terms {
  readonly keys: readonly [string, ...string[]];
  readonly limit: number;
  readonly leaseS: number;
  /** For how long after the grant the lease is extended. */
  readonly autoExtendMs: number;
  readonly confirmRelease: boolean;
}

/** @internal */
export interface Granted {
  readonly token: bigint;
  readonly slots: readonly number[];
  readonly domain: string | undefined;
  readonly end: number;
}

/** @internal */
export type Submitted = Pick<Retry, "abandon" | "done" | "isOn">;

/** @internal What a ticket needs from its broker. */
export interface Issuer extends Pick<Client, "closed" | "addUnconfirmed" | "tickets"> {
  readonly cluster: Pick<Cluster, "domainObservers" | "explain" | "flush">;
  readonly retrier: { readonly stopped: boolean; submit(plan: Plan): Submitted };
}

const NOT_HELD =
  "the leader no longer has the grant, because it expired or was revoked or released elsewhere";

/** A held lock, key set, shared lock or permit. A broker creates tickets, and `fakeTicket` makes one for a unit test. */
export class Ticket {
  /** The key, the first key of a set, or a semaphore's name. */
  readonly key: string;
  readonly keys: readonly string[];
  /** The fencing token, which is higher than that of every earlier grant. */
  readonly token: bigint;
  /** A permit's number, from 0 to the limit minus 1. With a weight, the lowest one. */
  readonly slot: number | undefined;
  /** The numbers of all its permits, in rising order. They need not be adjacent. Empty for a lock. */
  readonly slots: readonly number[];
  /** Whether this is a reader's ticket. */
  readonly shared: boolean;
  /** The lifetime of the cluster that made the grant. */
  readonly domain: string | undefined;

  readonly #client: Issuer;
  readonly #reporter: Reporter;
  readonly #terms: Omit<Terms, "keys" | "autoExtendMs">;
  readonly #grantedAt = now();
  readonly #alarm = new Alarm(() => this.#ring(), "urgent");
  #end: number;
  #loss: LeaseLostError | undefined;
  /** The leader certainly has no such grant. */
  #gone = false;
  #released = false;
  #detached = false;
  #extending: boolean;
  readonly #extendUntil: number;
  /** The unanswered automatic extensions. Only stalls lead to more than one. */
  #extensions: Submitted[] = [];
  #extendNotBefore = 0;
  #lookedAt = this.#grantedAt;
  /** For how long the event loop has stalled since the last confirmed extension. */
  #stalledMs = 0;
  #release: Promise<boolean> | undefined;
  /** An earlier release got no reply, so it may have worked. */
  #releaseFailed = false;
  /** Whether the lease held when the release was first asked for, which is when the work ended. */
  #heldToTheEnd: boolean | undefined;
  #holdReported = false;
  #controller: AbortController | undefined;

  /** @internal */
  constructor(client: Issuer, reporter: Reporter, terms: Terms, { token, slots, domain, end }: Granted) {
    this.key = terms.keys[0];
    this.keys = terms.keys;
    this.token = token;
    this.slot = slots[0];
    this.slots = Object.freeze(slots);
    this.shared = terms.limit === SHARED;
    this.domain = domain;
    this.#client = client;
    this.#reporter = reporter;
    // A copy, because `terms` also refers to the caller's signal.
    this.#terms = { limit: terms.limit, leaseS: terms.leaseS, confirmRelease: terms.confirmRelease };
    this.#end = end;
    this.#extending = terms.autoExtendMs > 0;
    this.#extendUntil = this.#grantedAt + terms.autoExtendMs;
    client.cluster.domainObservers.add(this.#domainChanged);
    client.tickets.add(this);
    this.#ring();
  }

  /** Whether the grant is certainly still this ticket's: the lease lasts, and no release may have reached the leader. */
  get held(): boolean {
    return !this.lost && !this.#release && !this.#releaseFailed;
  }

  /**
   * Whether the lease was lost, by its expiry, a "not held" reply or a domain change.
   * This reads the clock, so it is right even after the event loop was blocked.
   */
  get lost(): boolean {
    this.#checkExpiry();
    return this.#loss !== undefined;
  }

  /** The length of the lease, which each automatic extension restarts. */
  get leaseMs(): number {
    return this.#terms.leaseS * 1000;
  }

  /** How long the lease certainly lasts. 0 unless the ticket is `held`. */
  get remainingMs(): number {
    return this.held ? Math.max(0, this.#end - now()) : 0;
  }

  /**
   * Aborts with a `LeaseLostError` when the lease is lost. A successful release does not abort it.
   * Its `aborted`, `reason` and `throwIfAborted()` read the clock, like `lost`.
   */
  get signal(): AbortSignal {
    this.#checkExpiry();
    if (!this.#controller) {
      this.#controller = checkingController(() => this.#checkExpiry());
      if (this.#loss) this.#controller.abort(this.#loss);
    }
    return this.#controller.signal;
  }

  /**
   * Restarts the lease. This never shortens or revives it.
   *
   * @returns False if the ticket is lost.
   * @throws TicketError `io` without a reply in five seconds; `auth`, `denied`, `closed` or `invalid_input`.
   */
  async extend(options: ExtendOptions = {}): Promise<boolean> {
    checkOptions(options, ["leaseMs", "signal"]);
    const leaseS = options.leaseMs === undefined ? this.#terms.leaseS : checkLease(options.leaseMs);
    this.#reporter.telemetry.checkUnits(options);
    options.signal?.throwIfAborted();
    if (this.lost) return false;
    if (this.#released || this.#release) {
      throw invalid("ticket", this.key, "a ticket that has not been released");
    }
    if (this.#client.closed) throw brokerClosed();
    const extended = new Promise<boolean>((resolve, reject) => {
      this.#sendExtension(leaseS, false, (result) =>
        result instanceof TicketError ? reject(result) : resolve(result),
      );
    });
    return abortable(extended, options.signal);
  }

  /**
   * Stops extending and releases the grant. A repeated call returns the first result, unless that was an error.
   *
   * @returns False if the grant had already ended.
   * @throws TicketError `io` without a reply in five seconds; `auth`, `denied` or `closed`.
   */
  async release(options: ReleaseOptions = {}): Promise<boolean> {
    checkOptions(options, ["confirm", "signal"]);
    const confirm = checkFlag("confirm", options.confirm, this.#terms.confirmRelease);
    return abortable(this.#startRelease(confirm), options.signal);
  }

  /** Stops extending and leaves the grant held at the end of a block, so that another process can `adopt` it. */
  detach(): void {
    if (!this.#detached) this.#report("ended", "detached");
    this.#detached = true;
    this.#stopExtending();
    this.#client.tickets.delete(this);
  }

  /** Ends an `await using` block: releases, and throws `LeaseLostError` if the lease was lost before. */
  async [Symbol.asyncDispose](): Promise<void> {
    if (this.#detached) return;
    const release = this.#startRelease(this.#terms.confirmRelease && !this.lost);
    if (this.#heldToTheEnd && (await release)) return;
    // The loss matters more to the caller than a failure to release what was lost.
    await release.catch(() => {});
    throw this.#loss;
  }

  /** Ends a `using` block. It cannot wait, so the release is unconfirmed. */
  [Symbol.dispose](): void {
    if (this.#detached) return;
    this.#startRelease(false).catch(() => {});
    // The code after the block may keep the event loop busy, or end the process.
    this.#client.cluster.flush();
    if (!this.#heldToTheEnd) throw this.#loss;
  }

  /** @internal Reports an error of the application that no call can reject with. */
  warn(message: string): void {
    this.#reporter.warnAlways(message);
  }

  /** JSON has no 64-bit integers, so the token becomes a decimal string. */
  toJSON(): {
    key: string;
    keys: readonly string[];
    token: string;
    slot: number | undefined;
    slots: readonly number[];
    shared: boolean;
  } {
    return {
      key: this.key,
      keys: this.keys,
      token: String(this.token),
      slot: this.slot,
      slots: this.slots,
      shared: this.shared,
    };
  }

  #startRelease(confirm: boolean): Promise<boolean> {
    this.#heldToTheEnd ??= !this.lost;
    this.#stopExtending();
    this.#client.tickets.delete(this);
    if (this.#gone) this.#release ??= Promise.resolve(false);
    if (!this.#release) {
      // A closed broker cannot send the release, and the caller must hear of that.
      this.#release =
        confirm || this.#client.retrier.stopped ? this.#releaseConfirmed() : this.#releaseUnconfirmed();
    } else if (!confirm && !this.#released && !this.#gone) {
      // A confirmed release is on its way, and this caller does not want to wait for it.
      return Promise.resolve(!this.lost);
    }
    return this.#release;
  }

  #releaseConfirmed(): Promise<boolean> {
    const triedBefore = this.#releaseFailed;
    return new Promise((resolve, reject) => {
      this.#sendRelease((result) => {
        if (result instanceof TicketError) {
          this.#release = undefined;
          this.#releaseFailed ||= result.kind === "io";
          reject(result);
          return;
        }
        // After a lost reply, the repeat finds nothing because the first copy has worked.
        const ownDoing = (result.repeated || triedBefore) && this.#heldToTheEnd === true && !this.#gone;
        const held = result.answer.type === "released" || ownDoing;
        if (held) this.#finish();
        else this.#lose(NOT_HELD, true);
        resolve(held);
      });
    });
  }

  #releaseUnconfirmed(): Promise<boolean> {
    const held = !this.lost;
    this.#finish();
    const { promise: ended, resolve: end } = Promise.withResolvers<void>();
    const retry = this.#sendRelease(() => end());
    this.#client.addUnconfirmed(this.keys, { retry, limit: this.#terms.limit, ended });
    // The session writes on the next tick. Returning earlier would let the caller's next work delay the release.
    return new Promise((resolve) => nextTick(resolve, held));
  }

  #sendRelease(settle: (result: Success | TicketError) => void): Submitted {
    return this.#client.retrier.submit({
      request: { op: "release", id: this.token, key: this.key },
      domain: this.domain,
      settle: (result) => {
        this.#report("ended", outcome(result));
        if (result instanceof TicketError) this.#reporter.warnBlocked(result);
        settle(result);
      },
    });
  }

  #sendExtension(
    leaseS: number,
    background: boolean,
    settle: (result: boolean | TicketError) => void,
  ): Submitted {
    return this.#client.retrier.submit({
      request: { op: "extend", id: this.token, key: this.key, leaseS },
      domain: this.domain,
      attemptMs: () => extensionAttemptMs(this.#end - now()),
      background,
      settle: (result) => {
        this.#reporter.emit("extended", outcome(result));
        if (result instanceof TicketError) return settle(result);
        // Once the release is out, it may be the reason why the grant is gone.
        if (result.answer.type !== "extended" && !this.#release) this.#lose(NOT_HELD, true);
        this.#stalledMs = 0;
        if (!this.lost) this.#end = Math.max(this.#end, result.leaseEnd);
        this.#schedule();
        settle(result.answer.type === "extended" && !this.lost);
      },
    });
  }

  #extendAutomatically(): void {
    const { leaseS } = this.#terms;
    const extension = this.#sendExtension(leaseS, true, (result) => {
      this.#extensions = this.#extensions.filter((other) => other !== extension);
      if (result instanceof TicketError) {
        this.#reporter.warn(`the extension of ${quote(this.key)} failed: ${result.message}`);
        // An unanswered extension has taken five seconds already, but a refusal comes at once.
        if (result.kind !== "io") this.#extendNotBefore = now() + (leaseS * 1000) / 12;
      }
      // After a blocked event loop the next extension can be due already, and a timer would miss this iteration.
      this.#ring();
    });
    this.#extensions.push(extension);
  }

  #stopExtending(): void {
    this.#extending = false;
    for (const extension of this.#extensions.splice(0)) extension.abandon();
  }

  #nextExtensionAt(stalled = false): number {
    if (!this.#extending || this.#client.closed || this.#lookedAt >= this.#extendUntil) return Infinity;
    // After a stall another is likely, and Node may not read the sockets in between. Every pause must then be used.
    if (stalled) return this.#extendNotBefore;
    if (this.#extensions.length > 0) return Infinity;
    return Math.max(this.#extendNotBefore, extensionDue(this.#end, this.#terms.leaseS * 1000));
  }

  #schedule(): void {
    if (this.#loss || this.#released) return;
    const nextLook = this.#extending ? this.#lookedAt + stallMs(this.#terms.leaseS * 1000) / 2 : Infinity;
    this.#alarm.set(Math.min(this.#end, this.#nextExtensionAt(), nextLook));
  }

  #ring(): void {
    const time = now();
    const stalled = time - this.#lookedAt >= stallMs(this.#terms.leaseS * 1000);
    if (stalled) this.#stalledMs += time - this.#lookedAt;
    this.#lookedAt = time;
    if (!this.lost && time >= this.#nextExtensionAt(stalled)) this.#extendAutomatically();
    this.#schedule();
  }

  #checkExpiry(): void {
    if (this.#loss || this.#released || now() < this.#end) return;
    const stalledMs = this.#stalledMs + now() - this.#lookedAt;
    let cause = "it ran out";
    if (this.#extendUntil === this.#grantedAt) {
      cause = "it ran out, because autoExtend is off (turn that on, or raise leaseMs)";
    } else if (this.#extending && this.#end >= this.#extendUntil && this.#extensions.length === 0) {
      cause = "it ran out after the limit of autoExtendMs (raise that limit, or shorten the work)";
    } else if (this.#extending && stalledMs > (this.#terms.leaseS * 1000) / 2) {
      cause =
        `the event loop was blocked, or the process was paused, for about ${Math.round(stalledMs / 1000)} s ` +
        "(move synchronous work to a worker thread, or raise leaseMs)";
    } else if (this.#extending) {
      cause =
        this.#extensions.length > 0
          ? `no extension was confirmed in time (${this.#client.cluster.explain()})`
          : "it ran out before an extension, because the event loop was blocked or the broker was refused or closed";
    }
    this.#lose(cause, false);
  }

  readonly #domainChanged = (cause: string): void => this.#lose(cause, true);

  #lose(cause: string, gone: boolean): void {
    this.#gone ||= gone;
    if (this.#loss || this.#released) return;
    const loss = new LeaseLostError(this.key, this.token, cause);
    this.#loss = loss;
    this.#stopWatching();
    if (!this.#detached) {
      this.#report("lost", "");
      this.#reporter.warn(loss.message);
    }
    this.#controller?.abort(loss);
  }

  #finish(): void {
    this.#released = true;
    this.#stopWatching();
  }

  #stopWatching(): void {
    this.#stopExtending();
    this.#alarm.clear();
    this.#client.cluster.domainObservers.delete(this.#domainChanged);
    this.#client.tickets.delete(this);
  }

  #report(kind: "lost" | "ended", detail: string): void {
    this.#reporter.emit(kind, detail, now() - this.#grantedAt, { endsHold: !this.#holdReported });
    this.#holdReported = true;
  }
}

function outcome(result: Success | TicketError): string {
  if (result instanceof TicketError) return result.kind === "io" ? "unanswered" : result.kind;
  return result.answer.type === "notHeld" ? "not_held" : result.answer.type;
}
