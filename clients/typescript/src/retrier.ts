import { denied } from "./core/controls.js";
import type { Answer } from "./core/decoder.js";
import { brokerClosed, quote, TicketError } from "./core/errors.js";
import type { Repeatable } from "./core/frames.js";
import type { Stamp } from "./core/table.js";
import type { Cluster } from "./net/cluster.js";
import type { RepeatableCaller, Session } from "./net/session.js";
import { Alarm, keepProcessAlive, letProcessExit, noticeFreeze } from "./runtime/alarms.js";
import { now } from "./runtime/clock.js";
import { OpenSet } from "./runtime/waiting.js";

export const RETRY_MS = 5000;
const ATTEMPT_MS = 1500;
/** How long an overdue request waits for the replacement of its session before it uses an older one. */
const REPLACEMENT_MS = 250;
const NOT_LEADER_PAUSE_MS = 20;
/** How much longer a request gets, once, if the process was frozen during its time. */
const AFTER_FREEZE_MS = 2000;
const OPEN_MAX = 131_072;
const HOLDERS_RESERVE = 16_384;

export interface Success {
  readonly answer: Answer;
  /** For an extension: until when the lease certainly holds. */
  readonly leaseEnd: number;
  /** Whether more than one copy was sent. An earlier copy may then have caused a `notHeld`. */
  readonly repeated: boolean;
}

export interface Plan {
  readonly request: Repeatable;
  /** The domain of the token or owner. In another domain the request is answered `notHeld` without being sent. */
  readonly domain: string | undefined;
  /** Default: five seconds from now. */
  readonly until?: number;
  readonly attemptMs?: () => number;
  /** A session that gets the first copy, whether or not its node leads. */
  readonly via?: Session | undefined;
  /** Whether the process may exit, and the broker may close, while the request is open. */
  readonly background?: boolean;
  /** Whether the request only adds detail to an error, so that a missing reply shows no outage. */
  readonly optional?: boolean;
  /** Called at most once, and never before `submit` has returned. */
  settle(result: Success | TicketError): void;
}

/** One request, and the copies of it that are unanswered. */
export class Retry implements RepeatableCaller {
  done = false;
  #until: number;
  #freezesBefore = noticeFreeze(now());
  #copies: { readonly session: Session; readonly stamp: Stamp }[] = [];
  #sentCount = 0;
  /** Set while the request pauses before its next copy. */
  #resumeAt: number | undefined;
  #attemptMs = ATTEMPT_MS;
  readonly #alarm = new Alarm((time) => this.#ring(time));

  constructor(
    readonly plan: Plan,
    private readonly cluster: Cluster,
    private readonly ended: (retry: Retry) => void,
  ) {
    this.#until = plan.until ?? now() + RETRY_MS;
    if (!plan.background) keepProcessAlive();
  }

  start(time: number): void {
    const { via } = this.plan;
    if (via?.open) this.#send(via, time);
    this.advance(time);
    if (!this.done && !this.#alarm.isSet) this.#alarm.set(this.#until);
  }

  /** Sends a copy if the leader's session has none that could still be answered. A copy is harmless, so doubt delays none. */
  advance(time: number): void {
    const { cluster } = this;
    const { request, domain } = this.plan;
    // This can notify the observers, and so run this method again.
    const session = cluster.lastResort(time);
    const { refusal } = cluster;
    if (this.done) return;
    if (domain !== undefined && cluster.domain !== undefined && domain !== cluster.domain) {
      this.finishLater({
        answer: { type: "notHeld", id: request.id, key: request.key },
        leaseEnd: 0,
        repeated: false,
      });
    } else if (refusal && (refusal.kind === "auth" || (request.op === "inspect" && refusal.kind !== "io"))) {
      this.finishLater(refusal);
    } else if (session && !this.#isCovered(session)) {
      this.#send(session, time);
    }
  }

  isOn(session: Session): boolean {
    return this.#copies.some((copy) => copy.session === session);
  }

  answered(answer: Answer, leaseEnd: number, session: Session): void {
    if (this.done) return;
    if (answer.type === "notLeader") {
      this.#copies = this.#copies.filter((copy) => copy.session !== session);
      this.#pause(now() + NOT_LEADER_PAUSE_MS);
    } else {
      this.#finish(
        answer.type === "denied"
          ? denied([answer.key], answer.explained)
          : { answer, leaseEnd, repeated: this.#sentCount > 1 },
      );
    }
  }

  /** Gives up at `until` at the latest. */
  limit(until: number): void {
    this.#until = Math.min(this.#until, until);
    if (!this.done && this.#until < this.#alarm.at) this.#alarm.set(this.#until);
  }

  /** Stops without a result. Late replies are ignored. */
  abandon(): void {
    if (this.done) return;
    this.done = true;
    this.#alarm.clear();
    this.ended(this);
    if (!this.plan.background) letProcessExit();
  }

  finishLater(result: Success | TicketError): void {
    if (this.done) return;
    Promise.resolve().then(() => this.plan.settle(result));
    this.abandon();
  }

  #finish(result: Success | TicketError): void {
    this.abandon();
    this.plan.settle(result);
  }

  /** A second connection to the same node is no better than the first, unless it was opened later. */
  #isCovered(session: Session): boolean {
    if (this.#copies.length === 0) return this.#resumeAt !== undefined;
    return this.#copies.some(
      (copy) =>
        copy.session === session ||
        (copy.session.open && copy.session.node === session.node && session.openedAt <= copy.stamp.at),
    );
  }

  #send(session: Session, time: number): void {
    const stamp = session.sendRepeatable(this.plan.request, this, time);
    this.#copies = this.#copies.filter((copy) => copy.session.open && copy.session !== session);
    this.#copies.push({ session, stamp });
    this.#sentCount++;
    this.#resumeAt = undefined;
    this.#attemptMs = this.plan.attemptMs?.() ?? ATTEMPT_MS;
    this.#alarm.set(Math.min(this.#until, time + this.#attemptMs));
  }

  #pause(resumeAt: number): void {
    this.#resumeAt = resumeAt;
    this.#alarm.set(Math.min(this.#until, resumeAt));
  }

  #ring(time: number): void {
    const last = this.#copies.at(-1);
    if (time >= this.#until && noticeFreeze(time) > this.#freezesBefore) {
      this.#freezesBefore = Infinity;
      this.#until = now() + AFTER_FREEZE_MS;
    }
    if (time >= this.#until) {
      if (!this.plan.optional) this.cluster.noteOutage();
      this.#finish(this.#unanswered());
    } else if (this.#resumeAt !== undefined || !last) {
      const session = this.cluster.lastResort(now());
      if (this.done || this.#alarm.isSet) return;
      this.#resumeAt = undefined;
      if (session) this.#send(session, now());
      else this.#alarm.set(Math.min(this.#until, time + this.#attemptMs));
    } else if (time < last.stamp.at + this.#attemptMs) {
      // The event loop was busy, so the copy left later than it was queued.
      this.#alarm.set(Math.min(this.#until, last.stamp.at + this.#attemptMs));
    } else if (this.plan.request.op === "cancel" && last.session.serves(time)) {
      // The leader is only busy, and a new connection would add to its load.
      this.#alarm.set(Math.min(this.#until, time + REPLACEMENT_MS));
    } else {
      this.#pause(time + REPLACEMENT_MS);
      this.cluster.overdue(last.session, last.stamp.at);
    }
  }

  #unanswered(): TicketError {
    const { op, key } = this.plan.request;
    return new TicketError(
      op === "inspect" ? "not_connected" : "io",
      `cannot ${op} ${quote(key)}: ${this.cluster.explain()}`,
      { unavailable: true },
    );
  }
}

/** Repeats releases, extensions, cancels and inspections at the current leader until they are answered. */
export class Retrier {
  readonly #open = new OpenSet<Retry>();
  stopped = false;

  constructor(private readonly cluster: Cluster) {
    cluster.observers.add(() => {
      const time = now();
      // A leader change in a rush leaves thousands of cancels, and holders must not wait for them.
      for (const retry of this.#open) if (retry.plan.request.op !== "cancel") retry.advance(time);
      for (const retry of this.#open) if (retry.plan.request.op === "cancel") retry.advance(time);
    });
  }

  submit(plan: Plan): Retry {
    const retry = new Retry(plan, this.cluster, (ended) => this.#open.delete(ended));
    if (this.stopped) {
      retry.finishLater(brokerClosed());
    } else if (
      this.#open.size >=
      OPEN_MAX + (["release", "extend"].includes(plan.request.op) ? HOLDERS_RESERVE : 0)
    ) {
      retry.finishLater(
        new TicketError("busy", `${OPEN_MAX} requests are unanswered: ${this.cluster.explain()}`, {
          unavailable: true,
        }),
      );
    } else {
      this.#open.add(retry);
      retry.start(now());
    }
    return retry;
  }

  get releasing(): boolean {
    return [...this.#open].some(({ plan }) => plan.request.op === "release" && !plan.background);
  }

  /** Fails the open inspections, extensions and background requests at once, and all others after `ms`. */
  async stop(ms: number): Promise<void> {
    for (const retry of this.#open) {
      const { op } = retry.plan.request;
      if (op === "inspect" || op === "extend" || retry.plan.background) retry.finishLater(brokerClosed());
    }
    await this.#open.emptied(ms);
    this.stopped = true;
    for (const retry of this.#open) retry.finishLater(brokerClosed());
  }
}
