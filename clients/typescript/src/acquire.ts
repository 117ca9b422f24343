import type { Client } from "./client.js";
import { Backoff } from "./core/backoff.js";
import { denied, explainedRefusal, pausedError, pauseOf } from "./core/controls.js";
import type { Answer, Grant } from "./core/decoder.js";
import {
  brokerClosed,
  cutShort,
  LockTimeoutError,
  quote,
  refuseLateLock,
  TicketError,
} from "./core/errors.js";
import { type AcquireFields, encodeAcquire, NO_POOL, WAIT_S_MAX } from "./core/frames.js";
import { grantEnd } from "./core/lease.js";
import type { Stamp } from "./core/table.js";
import { checkLeader } from "./leader-check.js";
import { HANDOVER_MS } from "./net/pool.js";
import { type AcquireCaller, CHECK_MS, type Session } from "./net/session.js";
import { type Plan, RETRY_MS, type Retry } from "./retrier.js";
import { Alarm, keepProcessAlive, letProcessExit, noticeFreeze } from "./runtime/alarms.js";
import { now } from "./runtime/clock.js";
import { setImmediate } from "./runtime/host.js";
import { randomId } from "./runtime/ids.js";
import { Reporter } from "./runtime/telemetry.js";
import { onAbort } from "./runtime/waiting.js";
import { type Terms, Ticket } from "./ticket.js";

export interface Demand extends Terms, Omit<AcquireFields, "keys"> {
  /** Whether the cluster knows the limit. `limit` is then only a value for the wire, which no message may show. */
  readonly pool: boolean;
  readonly weight: number;
  readonly waitMs: number;
  readonly maxWaiting: number | undefined;
  readonly minWorkBudgetMs: number;
  readonly signal: AbortSignal | undefined;
  /** The call lists here what it takes back, for a caller that asks again. */
  readonly undos?: Undo[];
}

/** The cancel or release of a grant that may exist, but that the caller does not get. */
export interface Undo extends Pick<Plan, "request" | "domain"> {
  /** The outcome of the call's own attempt, if the call follows it. */
  readonly ended?: Promise<TicketError | undefined>;
}

const REPLY_MS = 5000;
/**
 * How long a waiter stays with a node after another was named as the leader. The new leader keeps its position only
 * briefly, but in a planned change the old leader's refusal is already on its way and saves a cancel.
 */
const DISPLACED_MS = 25;
/** A try-lock has no position to keep, and no time for a second request. */
const DISPLACED_TRY_MS = 2000;
/** A request that lasted this long was queued, so its refusal is a new leader change and no reason to back off. */
const QUEUED_MS = 1000;
/** A cancel that is sent this close to the leader's timeout would cross it. */
const CROSSING_MS = 5;
/** A call that has asked ends this long after its wait, whichever step it is in. */
const LATE_MS = 5500;
/** A first request that goes out late still gets this long for its reply. */
const FIRST_REPLY_MS = 2000;
/** An alarm that is this late shows a freeze of this process, which proves no outage. */
const FROZEN_MS = 100;
const CANCEL_MS = 3000;
const UNSENT_MAX = 100_000;

interface Sent {
  readonly name: "sent";
  readonly session: Session;
  readonly owner: bigint;
  readonly stamp: Stamp;
  /** The request's position among its session's acquires. */
  readonly number: number;
  /** The wait as the leader counts it. */
  readonly waitMs: number;
  /** Whether the call's wait outlasts this request's. */
  readonly partial: boolean;
  /** Finite once another node has been named as the leader. */
  leaveAt: number;
}

type Phase =
  /** No session can take the request. */
  | { readonly name: "unsent" }
  /** Waiting in the backlog for the send window. */
  | { readonly name: "throttled" }
  /** Backing off, or waiting for the caller's own unconfirmed release. */
  | { readonly name: "paused" }
  | Sent
  /** A try-acquire was refused as busy, which a leader without a majority does too. */
  | { readonly name: "refused"; readonly stopCheck: () => void; verdict(serves: boolean): TicketError }
  /** The request was lost. The next one must wait for the cancel, or both could be granted. */
  | {
      readonly name: "cancelling";
      readonly cancel: Retry;
      readonly reason: string;
      readonly giveUpAt: number;
    }
  | { readonly name: "done" };

const PAUSED: Phase = { name: "paused" };

/** Resolves to a ticket, or to undefined if the leader answered that the wait ran out. */
export function acquire(client: Client, demand: Demand): Promise<Ticket | undefined> {
  return new Promise((resolve, reject) => {
    demand.signal?.throwIfAborted();
    if (client.closing) throw refuseLateLock();
    new Acquisition(client, demand, resolve, reject).start();
  });
}

/** One call's series of requests. At most one of them can be granted at any time. */
class Acquisition implements AcquireCaller {
  readonly #began = now();
  readonly #freezesBefore = noticeFreeze(this.#began);
  readonly #reporter: Reporter;
  readonly #deadline: number;
  readonly isTry: boolean;
  readonly #alarm = new Alarm((time) => this.#ring(time));
  #phase = PAUSED;
  #repeats = 0;
  #everSent = false;
  /** The call has had its turn in the backlog, and then waited for a release. */
  #passedWindow = false;
  /** The call counts towards `maxWaiting`. */
  #counted = false;
  /** The caller has left, but its request awaits a reply that is about to come. */
  #left = false;
  /** `maxWaiting` or overload has refused the call, which says nothing new about the cluster. */
  #refused = false;
  /** Until when a try-acquire follows a planned change of leader. Its first setback sets this. */
  #repeatUntil: number | undefined;
  #overtimeEnd: number | undefined;
  /** When the current step needs attention. */
  #stepDue = Infinity;
  /** When the call gives up. Its first request sets this, or its wait for the caller's own release. */
  #limit = Infinity;
  #patienceMs = CHECK_MS;
  #backoff: Backoff | undefined;
  #unsubscribe: (() => void) | undefined;

  constructor(
    private readonly client: Client,
    private readonly demand: Demand,
    private readonly resolve: (ticket: Ticket | undefined) => void,
    private readonly reject: (reason: unknown) => void,
  ) {
    this.#deadline = this.#began + demand.waitMs;
    this.isTry = demand.waitMs === 0;
    this.#reporter = new Reporter(client.telemetry, demand.keys, demand.weight);
  }

  start(): void {
    const { client, demand } = this;
    const { signal } = demand;
    keepProcessAlive();
    this.#reporter.emit("asked");
    client.closeObservers.add(this.#brokerClosing);
    if (signal) this.#unsubscribe = onAbort(signal, () => this.#abort(signal.reason));
    const refusal = this.#admit();
    if (!refusal) {
      this.#ask(this.#began);
      return;
    }
    this.#refused = true;
    // A caller that retries at once must not keep the event loop from serving the holders and reading replies.
    setImmediate(() => this.#fail(refusal));
  }

  /** Returns the reason why the call cannot start, if there is one. */
  #admit(): TicketError | undefined {
    const { cluster, waitingCalls } = this.client;
    const { keys, maxWaiting, waitMs } = this.demand;
    if (maxWaiting !== undefined && !cluster.refusal) {
      const refusal = waitingCalls.add(keys, maxWaiting, this.#began);
      if (refusal) return refusal;
      this.#counted = true;
    }
    const overloaded =
      cluster.backlog.full ||
      (cluster.backlog.isTooSlowFor(waitMs) && cluster.leaderSession(this.#began)?.serves(this.#began));
    return overloaded ? this.#overloaded() : undefined;
  }

  answered(answer: Answer, time: number): void {
    const sent = this.#phase;
    if (this.#left && sent.name === "sent") {
      this.#enter(PAUSED);
      this.#end();
    }
    if (sent.name !== "sent" || this.#left) {
      // The call can also end while the session is delivering this reply.
      if (answer.type === "granted") {
        this.client.discard(answer.token, answer.key, this.client.cluster.domain, this.#reporter);
      }
      return;
    }
    this.#enter(PAUSED);
    if (answer.type === "granted") this.#granted(answer, sent, time);
    else if (answer.type === "notLeader") this.#askAgain(time - sent.stamp.at < QUEUED_MS);
    else if (answer.type === "busy") this.#busy(answer, sent);
    else if (answer.type !== "timeout") this.#fail(refusalError(answer, this.demand));
    else if (sent.partial && time < this.#deadline) this.#ask(time);
    else if (answer.explained?.paused) this.#fail(pausedError("timeout", pauseOf(answer.explained.paused)));
    else this.#succeed(undefined);
  }

  sessionLost(reason: TicketError): void {
    const sent = this.#phase;
    if (sent.name !== "sent") return;
    if (this.#left) this.#fail(this.#unreachable());
    else this.#recover(sent, reason.message);
  }

  leaderChanged(elsewhere: boolean): void {
    const sent = this.#phase;
    if (sent.name !== "sent" || this.#left) return;
    sent.leaveAt = elsewhere
      ? Math.min(sent.leaveAt, now() + (this.isTry ? DISPLACED_TRY_MS : DISPLACED_MS))
      : Infinity;
    this.#wakeAt(this.#nextLook(sent));
  }

  #enter(phase: Phase, due = Infinity): void {
    const { observers, backlog } = this.client.cluster;
    if (this.#observes(phase)) observers.add(this.#clusterChanged);
    else if (this.#observes(this.#phase)) observers.delete(this.#clusterChanged);
    if (phase.name !== this.#phase.name) {
      if (phase.name === "throttled") backlog.add(this.#clusterChanged, now());
      else if (this.#phase.name === "throttled") backlog.delete(this.#clusterChanged);
    }
    if (this.#phase.name === "refused") this.#phase.stopCheck();
    this.#phase = phase;
    this.#wakeAt(due);
  }

  #wakeAt(due: number): void {
    this.#stepDue = due;
    const at = Math.min(due, this.#limit);
    if (at === Infinity) this.#alarm.clear();
    else this.#alarm.set(at);
  }

  #startLimit(time: number): void {
    if (this.#limit === Infinity) this.#limit = Math.max(this.#deadline + LATE_MS, time + FIRST_REPLY_MS);
  }

  #observes({ name }: Phase): boolean {
    return name === "unsent" || (name === "cancelling" && this.isTry);
  }

  readonly #clusterChanged = (): void => {
    if (this.#phase.name === "unsent" || this.#phase.name === "throttled") this.#ask(now());
    else this.#awaitCancel(now());
  };

  /** @param readSince The sockets have been read since this time, so only silence until then proves anything. */
  #ask(time: number, readSince = -Infinity): void {
    const { client, demand } = this;
    const { cluster } = client;
    const before = this.#phase;
    const session =
      this.#repeats > 0 || this.isTry
        ? cluster.leaderSession(time, this.#freezesBefore)
        : cluster.anySession(time, this.#freezesBefore);
    // Choosing a session can notify the observers, which may have moved this call on.
    if (this.#phase !== before) return;
    const throttled =
      session !== undefined &&
      !this.#everSent &&
      !this.#passedWindow &&
      (session.windowFull || cluster.backlog.precedes(this.#clusterChanged));
    const release =
      session && !throttled
        ? client.releaseInTheWay(demand.keys, demand.limit, !this.isTry, session)
        : undefined;
    if (cluster.refusal) this.#fail(cluster.refusal);
    else if (!session || release) this.#park(time, session, release?.ended);
    else if (throttled) this.#throttle(session, readSince);
    else this.#send(session, time);
  }

  /** A call stays in the backlog beyond its wait while the leader answers, because its key may be free. */
  #throttle(session: Session, readSince: number): void {
    const giveUpAt = session.giveUpOnWindowAt(this.isTry ? this.#began + REPLY_MS : this.#deadline);
    this.#overtimeEnd = undefined;
    if (readSince >= giveUpAt) this.#fail(this.#unreachable());
    else this.#enter({ name: "throttled" }, giveUpAt);
  }

  /** Waits for a session, or for the caller's own release. */
  #park(time: number, session: Session | undefined, released: Promise<unknown> | undefined): void {
    const { cluster } = this.client;
    const searchEnd = session || time < this.#deadline ? Infinity : cluster.graceEnd(time);
    const deadline = this.isTry ? searchEnd : Math.min(this.#sendBy(time), searchEnd);
    if (time >= deadline) {
      this.#fail(this.#overdue(session));
    } else if (released) {
      this.#holdBack(released, deadline);
    } else if (this.#phase.name !== "unsent" && cluster.observers.size > UNSENT_MAX) {
      const message = `${UNSENT_MAX} calls already wait for a connection: ${cluster.explain()}`;
      this.#fail(new TicketError("busy", message, { unavailable: true }));
    } else {
      this.#enter({ name: "unsent" }, deadline);
    }
  }

  /** A call whose wait has ended gets overtime, because neither a first handshake nor a planned leader change is an outage. */
  #sendBy(time: number): number {
    if (time < this.#deadline) return this.#deadline;
    this.#overtimeEnd ??= time + this.#patienceMs;
    return this.#overtimeEnd;
  }

  #holdBack(released: Promise<unknown>, deadline: number): void {
    const phase: Phase = { name: "paused" };
    this.#passedWindow = true;
    this.#startLimit(now());
    this.#enter(phase, deadline);
    released.then(() => this.#phase === phase && this.#ask(now()));
  }

  #send(session: Session, time: number): void {
    const { demand } = this;
    const leftMs = this.isTry ? 0 : Math.max(1, Math.ceil(demand.waitMs - (time - this.#began)));
    const waitS = Math.min(WAIT_S_MAX, Math.ceil(leftMs / 1000));
    const exactMs = Math.min(leftMs, waitS * 1000);
    const owner = randomId();
    const frame = encodeAcquire(demand, owner, waitS, this.#began, time, exactMs);
    const stamp = session.sendAcquire(frame, owner, demand, this, time);
    const sent: Sent = {
      name: "sent",
      session,
      owner,
      stamp,
      number: session.acquiresSent,
      waitMs: exactMs,
      partial: leftMs > waitS * 1000,
      leaveAt: Infinity,
    };
    if (!this.#everSent) session.countUnread(demand.keys[0], time);
    this.#everSent = true;
    this.#startLimit(time);
    this.#patienceMs = session.patienceMs;
    this.#enter(sent, this.#nextLook(sent));
  }

  #askAgain(refusedAtOnce: boolean): void {
    const time = now();
    const sendBy = () => (this.isTry ? this.#repeatBy(time) : this.#sendBy(time));
    if (this.#repeats++ === 0) {
      if (this.isTry) this.#repeatBy(time);
      this.#ask(time);
    } else if (time >= sendBy()) {
      this.#fail(this.#unreachable());
    } else if (refusedAtOnce) {
      this.#backoff ??= new Backoff(10, 200);
      this.#enter(PAUSED, Math.min(sendBy(), time + this.#backoff.next()));
    } else {
      this.#backoff?.reset();
      this.#ask(time);
    }
  }

  #repeatBy(time: number): number {
    this.#repeatUntil ??= time + HANDOVER_MS;
    return this.#repeatUntil;
  }

  #ring(time: number): void {
    const phase = this.#phase;
    if (time > this.#limit + FROZEN_MS) this.#limit = time + LATE_MS;
    if (this.#left) this.#end();
    else if (time >= this.#limit) this.#fail(this.#tooLate(phase));
    else if (time < this.#stepDue) this.#wakeAt(this.#stepDue);
    else if (phase.name === "cancelling") this.#awaitCancel(time);
    else if (phase.name !== "sent") this.#ask(now(), time);
    else if (time < this.#nextLook(phase)) this.#wakeAt(this.#nextLook(phase));
    else if (time >= phase.leaveAt && !this.isTry) this.#recover(phase, "another node became the leader");
    else if (time >= this.#deadline && !this.isTry) this.#fail(this.#overdue(phase.session));
    else phase.session.fail("the reply to an acquire is overdue");
  }

  #tooLate(phase: Phase): TicketError {
    if (phase.name === "cancelling") return this.#indeterminate(phase.reason);
    if (phase.name === "refused") return phase.verdict(false);
    if (phase.name !== "sent") return this.#unreachable();
    return this.isTry ? this.#indeterminate("the leader is silent") : this.#overdue(phase.session);
  }

  /** When a request that is still unanswered needs attention. */
  #nextLook(sent: Sent): number {
    const replyDue = Math.min(timeoutDue(sent) + REPLY_MS, sent.leaveAt);
    if (this.isTry) return replyDue;
    return Math.min(replyDue, Math.max(this.#deadline, sent.session.giveUpAt(timeoutDue(sent))));
  }

  #busy(answer: Answer, sent: Sent): void {
    const explained = explainedRefusal(answer.explained, this.demand.weight);
    if (explained || sent.waitMs > 0) this.#fail(explained ?? refusalError(answer, this.demand));
    else this.#explainRefusal(answer, sent);
  }

  #explainRefusal(answer: Answer, { session, number }: Sent): void {
    const [key] = this.demand.keys;
    const outage = `cannot lock ${quote(key)}: the leader may have lost its majority; run \`ticketing doctor\``;
    const verdict = (serves: boolean) =>
      serves || session.serves(now())
        ? refusalError(answer, this.demand)
        : new TicketError("busy", outage, { unavailable: true });
    const stopCheck = checkLeader(session, key, number, (serves) => this.#fail(verdict(serves)));
    this.#enter({ name: "refused", stopCheck, verdict });
  }

  #granted({ token, key, slots, waitedMs }: Grant, { session, stamp }: Sent, time: number): void {
    const { client, demand } = this;
    client.cluster.granted(session);
    const domain = session.domain?.text;
    const end = grantEnd(stamp.at, time, waitedMs, demand.leaseS * 1000);
    if (end > time && end - time >= demand.minWorkBudgetMs && this.#phase === PAUSED) {
      this.#succeed(new Ticket(client, this.#reporter, demand, { token, slots, domain, end }));
      return;
    }
    client.discard(token, key, domain, this.#reporter);
    demand.undos?.push({ request: { op: "release", id: token, key }, domain });
    const left = `only ${Math.max(0, Math.floor(end - time))} ms of its lease were left`;
    const message = `the grant of ${quote(key)} was given back: ${left}; ask again, or use a longer lease`;
    this.#fail(new TicketError("insufficient_lease", message));
  }

  /** The request may have been granted, but its reply will not be read. */
  #recover(sent: Sent, reason: string): void {
    const time = now();
    if (this.isTry && !(this.client.cluster.handedOn(sent.session) && time < this.#repeatBy(time))) {
      this.#fail(this.#indeterminate(reason));
      return;
    }
    this.#enter(PAUSED);
    const giveUpAt = this.isTry ? this.#repeatBy(time) : Math.max(this.#deadline, time) + this.#patienceMs;
    const cancel = this.#cancel(sent, undefined, Math.max(giveUpAt, time + RETRY_MS), this.isTry, (error) => {
      if (this.#phase.name !== "cancelling") return;
      this.#enter(PAUSED);
      if (error) this.#fail(error.kind === "io" ? this.#indeterminate(reason) : error);
      else this.#askAgain(false);
    });
    if (this.#phase === PAUSED) this.#enter({ name: "cancelling", cancel, reason, giveUpAt });
    else cancel.limit(now() + RETRY_MS);
    this.#awaitCancel(time);
  }

  /** A try-acquire waits for its cancel no longer than an unsent one would wait for a leader. */
  #awaitCancel(time: number): void {
    const { cluster } = this.client;
    const searchEnd = this.isTry && !cluster.leaderSession(time) ? cluster.successorDue(time) : Infinity;
    const phase = this.#phase;
    if (phase.name !== "cancelling") return;
    const giveUpAt = Math.min(phase.giveUpAt, searchEnd);
    if (time >= giveUpAt) this.#fail(this.#indeterminate(phase.reason));
    else this.#wakeAt(giveUpAt);
  }

  /** @param holdsBackTries An unseen grant would make the next try-acquire report the key as held by someone else. */
  #cancel(
    { session, owner }: Sent,
    via: Session | undefined,
    until: number,
    holdsBackTries: boolean,
    then: (error?: TicketError) => void,
  ): Retry {
    const { client } = this;
    const reporter = this.#reporter;
    const [key] = this.demand.keys;
    session.abandon(owner);
    const { promise: ended, resolve: end } = Promise.withResolvers<TicketError | undefined>();
    const undo: Undo = { request: { op: "cancel", id: owner, key }, domain: session.domain?.text };
    const retry = client.retrier.submit({
      ...undo,
      until,
      via,
      settle(result) {
        const error = result instanceof TicketError ? result : undefined;
        if (error && error.kind !== "denied") reporter.warnBlocked(error);
        end(error);
        then(error);
      },
    });
    if (holdsBackTries) client.addUnconfirmed(this.demand.keys, { retry, limit: undefined, ended });
    this.demand.undos?.push({ ...undo, ended });
    return retry;
  }

  /** Takes back a request that nobody waits for any more. */
  #withdraw(sent: Sent): void {
    // Closing the session drops the request from the queue, but also all other waiters, so it is the last resort.
    const lastResort = new Alarm((time) => {
      if (sent.session.serves(time)) lastResort.set(time + CHECK_MS);
      else sent.session.fail(`a cancel was unanswered for ${CANCEL_MS / 1000} s`);
    });
    lastResort.set(now() + CANCEL_MS);
    this.#cancel(sent, sent.session, now() + RETRY_MS, true, () => lastResort.clear());
  }

  readonly #brokerClosing = (): void => {
    const error =
      this.#phase.name === "sent" ? this.#indeterminate("the broker was closed", false) : brokerClosed();
    cutShort.add(error);
    this.#fail(error);
  };

  #abort(reason: unknown): void {
    const sent = this.#phase;
    if (sent.name !== "sent" || this.isTry || now() < timeoutDue(sent) - CROSSING_MS) {
      this.#fail(reason);
      return;
    }
    // The leader has ended the wait, so a cancel would cost a log entry. It is sent only if no reply comes.
    this.#left = true;
    this.#alarm.set(timeoutDue(sent) + this.#patienceMs);
    this.#report("failed", "cancelled", false);
    this.reject(reason);
  }

  #succeed(ticket: Ticket | undefined): void {
    if (this.#finish(ticket ? "acquired" : "failed", ticket ? "" : "timeout", false)) this.resolve(ticket);
  }

  #fail(reason: unknown): void {
    const error = reason instanceof TicketError && !this.demand.signal?.aborted ? reason : undefined;
    if (this.#finish("failed", error?.kind ?? "cancelled", error?.unavailable ?? false)) this.reject(reason);
  }

  #finish(event: "acquired" | "failed", detail: string, unavailable: boolean): boolean {
    if (this.#phase.name === "done") return false;
    if (!this.#left) this.#report(event, detail, unavailable);
    this.#end();
    return true;
  }

  /** Runs once, when the caller stops waiting. */
  #report(event: "acquired" | "failed", detail: string, unavailable: boolean): void {
    const time = now();
    if (this.#counted) this.client.waitingCalls.delete(this.demand.keys);
    if (unavailable && !this.#refused) this.client.cluster.noteOutage();
    this.#reporter.emit(event, detail, time - this.#began, { unavailable });
  }

  #end(): void {
    const phase = this.#phase;
    this.#limit = Infinity;
    this.#enter({ name: "done" });
    this.#unsubscribe?.();
    this.client.closeObservers.delete(this.#brokerClosing);
    if (phase.name === "sent") this.#withdraw(phase);
    else if (phase.name === "cancelling") phase.cancel.limit(now() + RETRY_MS);
    letProcessExit();
  }

  #overdue(session: Session | undefined): TicketError {
    if (!session?.serves(now())) return this.#unreachable();
    const cause = "the leader is behind with its requests; try again, or raise waitMs";
    return new LockTimeoutError(`cannot lock ${quote(this.demand.keys[0])} within the wait: ${cause}`);
  }

  #overloaded(): TicketError {
    const cause = "this process asks for locks faster than the leader answers";
    const remedy = "try again later, or make fewer calls at once";
    return new TicketError("busy", `cannot lock ${quote(this.demand.keys[0])}: ${cause}; ${remedy}`);
  }

  #unreachable(): TicketError {
    const message = `cannot lock ${quote(this.demand.keys[0])}: ${this.client.cluster.explain()}`;
    return this.isTry
      ? new TicketError("not_connected", message)
      : new LockTimeoutError(message, undefined, { unavailable: true });
  }

  #indeterminate(reason: string, unavailable = true): TicketError {
    return new TicketError(
      "indeterminate",
      `the request for ${quote(this.demand.keys[0])} got no reply: ${reason}; it is being cancelled, so ask again`,
      { unavailable },
    );
  }
}

function timeoutDue({ stamp, waitMs }: Sent): number {
  return stamp.at + waitMs;
}

function refusalError(answer: Answer, { keys, pool, weight }: Demand): TicketError {
  const refused = `cannot lock ${keys.map(quote).join(", ")}`;
  if (answer.type === "denied") return denied(keys, answer.explained);
  if (answer.type === "queueFull") {
    return new LockTimeoutError(
      `${refused}: the leader refused to queue this call, because many recent waiters for the key gave up (limits.refuse_in_rush); try again later`,
    );
  }
  if (pool && answer.type === "unsupported") {
    const cause = "pools need a finished upgrade; an operator runs `ticketing finish-upgrade`";
    return new TicketError("unsupported", `${refused}: ${cause}`);
  }
  if (pool && answer.type === "conflict" && answer.limit === NO_POOL) {
    const remedy = `an operator creates it with \`ticketing pool set ${keys[0]} --limit N\`, or state a limit`;
    return new TicketError("conflict", `there is no pool '${keys[0]}'; ${remedy}`);
  }
  if (answer.type === "unsupported") {
    const cause =
      weight > 1
        ? "weights need a finished upgrade to 2.0: upgrade every node, then run 'ticketing finish-upgrade'"
        : "a node is too old for this request; finish the upgrade";
    return new TicketError("unsupported", `${refused}: ${cause}`);
  }
  if (answer.type === "conflict") {
    const use =
      answer.limit === 0 ? "a lock" : `a semaphore${answer.limit ? ` with limit ${answer.limit}` : ""}`;
    const remedy = answer.limit ? "use that limit, or set allowOtherLimits" : "use another name";
    return new TicketError("conflict", `${refused}: the name is in use as ${use}; ${remedy}`);
  }
  return new TicketError(
    "busy",
    `${refused}: the leader refused because of overload, a quota, a capacity limit or unsafe clocks; try again later`,
  );
}
