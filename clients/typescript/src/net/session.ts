import type { Socket } from "node:net";
import { type Answer, Decoder, type Grant, type Reply } from "../core/decoder.js";
import type { Domain } from "../core/domain.js";
import { messageOf, TicketError } from "../core/errors.js";
import {
  AT_ONCE,
  encodeClockSample,
  encodeMembersRequest,
  encodeReadsExplanations,
  encodeReadsQueueFull,
  encodeRepeatable,
  READS_WEIGHTS,
  type Repeatable,
  TOKEN_LIMIT,
} from "../core/frames.js";
import { closedBy } from "../core/handshake.js";
import { RequestTable, type Stamp } from "../core/table.js";
import { Alarm, freezes, noticeFreeze } from "../runtime/alarms.js";
import { now } from "../runtime/clock.js";
import { nextTick } from "../runtime/host.js";
import { randomId } from "../runtime/ids.js";
import type { Connection } from "./dial.js";

/** What waits for the reply to an acquire. */
export interface AcquireCaller {
  readonly isTry: boolean;
  answered(answer: Answer, time: number): void;
  sessionLost(reason: TicketError): void;
  /** The broker has learnt of a leader. `elsewhere` says whether that is another node than the session's. */
  leaderChanged(elsewhere: boolean): void;
}

/** What waits for the reply to a release, extension, cancel or inspection. */
export interface RepeatableCaller {
  readonly done: boolean;
  answered(answer: Answer, leaseEnd: number, session: Session): void;
}

export interface SessionEvents {
  namedLeader(session: Session, leader: string): void;
  listedMembers(session: Session): void;
  /** The node has answered that it does not lead. */
  notLeader(session: Session): void;
  /** The node is closing the session because it does not lead. */
  resigned(session: Session): void;
  /** A grant has arrived for an acquire that nobody waits for. */
  orphaned(session: Session, grant: Grant): void;
  windowOpened(): void;
  doubtChanged(): void;
  closed(session: Session, reason: TicketError): void;
}

const DOUBT_MS = 4000;
const SILENCE_MS = 10_000;
const RETIRED_CHECK_MS = 100;
/** Writing early lets the leader work while the remaining callers of this turn run. */
const BATCH_FRAMES = 32;
const UNANSWERED_MAX = 500_000;
const PROBE_EVERY = 256;
/** The send window has this many acquires for each such round trip, so that distance does not limit the throughput. */
export const WINDOW_CALLS = 4 * PROBE_EVERY;
const WINDOW_ROUND_TRIP_MS = 10;
/** How long a serving leader nearby may take over a reply that is due. */
export const CHECK_MS = 500;

/** One authenticated connection. */
export class Session {
  readonly node: string;
  readonly domain: Domain | undefined;
  readonly clusterId: string | undefined;
  /** Whether the node had been without a leader for 2 s when the session opened. */
  readonly leaderless: boolean;
  /** How many acquires were written. */
  acquiresSent = 0;
  readonly openedAt = now();
  /** The leader that this node named last, and when. */
  hint: { readonly leader: string; readonly at: number } | undefined;
  /** The members that this node listed last. */
  members: readonly string[] | undefined;
  open = true;
  /** The reason that the node gave for closing the session: `moved`, or that of its `E` frame. */
  farewell: string | undefined;
  readonly #socket: Socket;
  readonly #decoder = new Decoder();
  readonly #table: RequestTable<AcquireCaller, RepeatableCaller>;
  readonly #watchdog = new Alarm((time) => this.#checkSilence(time));
  readonly #retirement = new Alarm(() => this.retire());
  #batch: Buffer[] = [];
  #stamp: Stamp = { at: 0 };
  #readAt = this.openedAt;
  /** The number of freezes that fresh bytes have followed. */
  #freezesSurvived: number;
  readonly #freezesAtOpening = noticeFreeze(this.openedAt);
  readonly #handshakeFroze: boolean;
  #overdueAt: number | undefined;
  #servedAt = -Infinity;
  /** Whether the node has said since then that it does not lead. */
  #deposed = false;
  #unread = 0;
  #lastProbe: Stamp = { at: this.openedAt };

  constructor(
    { socket, banner, roundTripMs, freezesBefore }: Connection,
    hello: Buffer,
    private readonly events: SessionEvents,
  ) {
    this.node = banner.node;
    this.domain = banner.domain;
    this.clusterId = banner.clusterId;
    this.leaderless = banner.leaderless;
    this.#socket = socket;
    this.#freezesSurvived = freezesBefore;
    this.#handshakeFroze = freezesBefore !== this.#freezesAtOpening;
    this.#table = new RequestTable(roundTripMs);
    this.#write(hello, this.openedAt);
    this.#write(encodeReadsQueueFull(), this.openedAt);
    if (banner.explains) this.#write(encodeReadsExplanations(), this.openedAt);
    if (this.clusterId) this.#write(encodeMembersRequest(), this.openedAt);
    this.#write(encodeClockSample(this.openedAt), this.openedAt);
    this.#watchdog.set(this.openedAt + DOUBT_MS);
    const closed = () => this.fail(socket.errored?.message ?? "the node closed the connection");
    if (socket.destroyed) nextTick(closed);
    socket.on("data", (chunk: Buffer) => this.#read(chunk));
    socket.on("end", closed).on("close", closed).resume();
  }

  /** Whether the connection may be dead, by the specification's three causes. */
  inDoubt(time: number): boolean {
    return noticeFreeze(time) !== this.#freezesSurvived || this.isQuiet(time);
  }

  /** Whether the first line waited through the latest freeze, and no fresh bytes have followed. */
  get isUnproven(): boolean {
    return this.#freezesAtOpening === freezes.count && this.#freezesSurvived !== freezes.count;
  }

  /** Whether the handshake was frozen, and the session was too new at `time` for any other doubt. */
  lackedOnlyProof(time: number): boolean {
    return this.#handshakeFroze && time < this.openedAt + DOUBT_MS;
  }

  /** Whether a keep-alive or a reply is missing. */
  isQuiet(time: number): boolean {
    return this.overdue || time - this.#readAt >= DOUBT_MS;
  }

  /** When bytes last arrived. */
  get readAt(): number {
    return this.#readAt;
  }

  get overdue(): boolean {
    return this.#overdueAt !== undefined;
  }

  markOverdue(): void {
    this.#overdueAt = now();
  }

  /** Whether the node has just proved that it leads a majority. A missing reply then means overload, not an outage. */
  serves(time: number): boolean {
    return this.open && !this.#deposed && time < this.#servedAt + this.patienceMs;
  }

  get roundTripMs(): number {
    return this.#table.roundTripMs;
  }

  /** How long this node may take over a reply that is due. */
  get patienceMs(): number {
    return CHECK_MS + this.roundTripMs;
  }

  /** When to give up on a reply that is due at `due`. That moves on while the leader works through other requests. */
  giveUpAt(due: number): number {
    return Math.max(due, this.#servedAt) + this.patienceMs;
  }

  /** The same for a call that waits for the send window. */
  giveUpOnWindowAt(due: number): number {
    return this.giveUpAt(Math.max(due, this.#lastProbe.at));
  }

  /** Whether new acquires must wait, so that a release never follows thousands of them in the socket. */
  get windowFull(): boolean {
    const size = WINDOW_CALLS * Math.max(1, Math.floor(this.roundTripMs / WINDOW_ROUND_TRIP_MS));
    return PROBE_EVERY + this.#unread >= size;
  }

  /** Counts a call's first request against the send window. The reply to a later inspection proves that it was read. */
  countUnread(key: string, time: number): void {
    if (this.#table.acquireCount <= PROBE_EVERY || ++this.#unread % PROBE_EVERY !== 0) return;
    const answered = () => {
      this.#unread -= PROBE_EVERY;
      this.events.windowOpened();
    };
    this.#lastProbe = this.sendRepeatable(
      { op: "inspect", id: randomId(), key, version: AT_ONCE, token: 0n },
      { done: true, answered },
      time,
    );
  }

  sendAcquire(
    frame: Buffer,
    owner: bigint,
    { keys: [key], limit, weight }: { keys: readonly [string, ...string[]]; limit: number; weight: number },
    caller: AcquireCaller,
    time: number,
  ): Stamp {
    const stamp = this.#write(frame, time);
    this.acquiresSent++;
    this.#table.addAcquire(owner, { caller, key, limit, weight, stamp });
    return stamp;
  }

  sendRepeatable(request: Repeatable, caller: RepeatableCaller, time: number): Stamp {
    const sent = request.op === "inspect" ? { ...request, token: request.token | READS_WEIGHTS } : request;
    const stamp = this.#write(encodeRepeatable(sent), time);
    this.#table.addRepeatable(request, caller, stamp);
    return stamp;
  }

  abandon(owner: bigint): void {
    this.#table.abandon(owner, now());
  }

  acquires(): AcquireCaller[] {
    return this.#table.acquires();
  }

  /** Closes the session as soon as nobody waits for a reply on it. A slow node may still answer here first. */
  retire(): void {
    if (!this.open) return;
    if (this.#table.isAwaited((caller) => !caller.done)) this.#retirement.set(now() + RETIRED_CHECK_MS);
    else this.close(new TicketError("closed", "a newer connection replaced it"));
  }

  /** Closes the session for a reason that a new connection may cure. */
  fail(reason: string): void {
    if (this.open) this.close(new TicketError("not_connected", reason));
  }

  close(reason: TicketError): void {
    if (!this.open) return;
    this.open = false;
    this.#watchdog.clear();
    this.#retirement.clear();
    this.#socket.destroy();
    this.events.closed(this, reason);
    for (const caller of this.acquires()) caller.sessionLost(reason);
  }

  #write(frame: Buffer, time: number): Stamp {
    if (this.#batch.length === 0) {
      this.#stamp = { at: time };
      // This runs after the promise callbacks, so all callers that one read woke up share a write.
      nextTick(this.flush);
    }
    const stamp = this.#stamp;
    if (this.#batch.push(frame) >= BATCH_FRAMES) this.flush();
    return stamp;
  }

  /** Writes the queued requests now. */
  readonly flush = (): void => {
    const batch = this.#batch;
    if (batch.length === 0 || !this.open) return;
    this.#batch = [];
    this.#stamp.at = now();
    this.#socket.write(Buffer.concat(batch));
  };

  #read(chunk: Buffer): void {
    const time = now();
    const doubted = this.inDoubt(time);
    this.#readAt = time;
    if (!freezes.thawing) this.#freezesSurvived = freezes.count;
    try {
      this.#decoder.feed(chunk, (reply) => this.open && this.#take(reply, time));
    } catch (cause) {
      this.close(new TicketError("not_connected", messageOf(cause), { cause }));
    }
    if (doubted && this.open) {
      this.#watchdog.set(time + DOUBT_MS);
      this.events.doubtChanged();
    }
  }

  #take(reply: Reply, time: number): void {
    if (reply.type === "explanation") {
      this.#table.explain(reply);
    } else if ("id" in reply) {
      this.#answer(this.#table.withExplanations(reply), time);
    } else if (reply.type === "keepAlive") {
      // An early keep-alive proves only one direction. A node gives up on a connection that is dead in the other.
      if (this.#overdueAt !== undefined && time - this.#overdueAt >= DOUBT_MS) this.#overdueAt = undefined;
      this.#write(encodeClockSample(time), time);
    } else if (reply.type === "members") {
      this.members = reply.addresses;
      this.events.listedMembers(this);
    } else if (reply.type === "error") {
      this.farewell = reply.text;
      if (reply.text === "no_leader") this.events.resigned(this);
      this.close(closedBy(reply.text));
    } else {
      if (reply.type === "moved") {
        this.farewell = "moved";
        this.events.resigned(this);
      }
      this.events.namedLeader(this, reply.text);
      if (reply.type === "moved") this.fail(`the leader moved to ${reply.text}`);
    }
  }

  #answer(answer: Answer, time: number): void {
    const match = this.#table.match(answer, time);
    this.#overdueAt = undefined;
    const recent = this.#freezesSurvived === freezes.count;
    if (recent && provesMajority(answer, match.to === "acquire" && !match.caller.isTry)) {
      this.#servedAt = time;
      this.#deposed = false;
    }
    if (answer.type === "notLeader") {
      this.#deposed = true;
      this.events.notLeader(this);
    }
    if (match.to === "acquire") match.caller.answered(answer, time);
    else if (match.to === "repeatable") match.caller.answered(answer, match.leaseEnd, this);
    else if (answer.type === "granted") this.events.orphaned(this, answer);
  }

  #checkSilence(time: number): void {
    const silentMs = time - this.#readAt;
    if (silentMs >= SILENCE_MS) {
      this.fail(`the node was silent for ${SILENCE_MS / 1000} s`);
    } else if (this.#table.repeatableCount > UNANSWERED_MAX) {
      this.fail("the node has stopped answering requests");
    } else {
      this.#watchdog.set(Math.max(time + 1, this.#readAt + (silentMs < DOUBT_MS ? DOUBT_MS : SILENCE_MS)));
      if (this.inDoubt(time)) this.events.doubtChanged();
    }
  }
}

function provesMajority({ type, id }: Answer, waited: boolean): boolean {
  if (type === "released" || type === "notHeld") return id < TOKEN_LIMIT;
  return type === "granted" || type === "extended" || type === "state" || (type === "timeout" && waited);
}
