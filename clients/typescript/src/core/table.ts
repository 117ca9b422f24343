import { type Explained, isCause } from "./controls.js";
import type { Answer, Explanation, Grant } from "./decoder.js";
import { malformed } from "./errors.js";
import { EXCLUSIVE, type Repeatable, SHARED } from "./frames.js";
import { extensionEnd, isPossibleWait } from "./lease.js";

/** When a batch of frames was handed to the socket. Until then it holds an earlier time, which is safe. */
export interface Stamp {
  at: number;
}

export interface SentAcquire<A> {
  readonly caller: A;
  readonly key: string;
  readonly limit: number;
  readonly weight: number;
  readonly stamp: Stamp;
}

interface SentRepeatable<R> {
  readonly caller: R;
  readonly request: Repeatable;
  readonly stamp: Stamp;
}

export type Match<A, R> =
  | { readonly to: "acquire"; readonly caller: A }
  /** `leaseEnd` is what an `extended` answer proves. */
  | { readonly to: "repeatable"; readonly caller: R; readonly leaseEnd: number }
  | { readonly to: "abandoned" };

type AnswerType = Answer["type"];
const ANSWERS: Record<Repeatable["op"] | "acquire", readonly AnswerType[]> = {
  acquire: ["granted", "timeout", "busy", "queueFull", "notLeader", "conflict", "unsupported", "denied"],
  release: ["released", "notHeld", "denied"],
  cancel: ["released", "notHeld", "denied"],
  extend: ["extended", "notHeld", "denied"],
  inspect: ["state", "busy", "notLeader", "denied"],
};

const GENERATION_MS = 60_000;
const GENERATION_SIZE = 131_072;

/** The unanswered requests of one session. `A` and `R` are whatever waits for an acquire or another request. */
export class RequestTable<A, R> {
  readonly #acquires = new Map<bigint, SentAcquire<A>>();
  readonly #repeatables = new Map<bigint, SentRepeatable<R>[]>();
  #repeatableCount = 0;
  readonly #explained = new Map<bigint, Explained>();
  // A cancelled acquire may or may not get a reply of its own, so its key is kept for two generations.
  #abandoned = new Map<bigint, string>();
  #abandonedEarlier = new Map<bigint, string>();
  #generationAt = 0;

  /** @param roundTripMs The shortest time that a reply has taken. */
  constructor(public roundTripMs = Infinity) {}

  get repeatableCount(): number {
    return this.#repeatableCount;
  }

  get acquireCount(): number {
    return this.#acquires.size;
  }

  acquires(): A[] {
    return Array.from(this.#acquires.values(), (sent) => sent.caller);
  }

  /** Whether an acquire is open, or another request whose caller `waits`. */
  isAwaited(waits: (caller: R) => boolean): boolean {
    return (
      this.#acquires.size > 0 || [...this.#repeatables.values()].flat().some((sent) => waits(sent.caller))
    );
  }

  addAcquire(owner: bigint, sent: SentAcquire<A>): void {
    this.#acquires.set(owner, sent);
  }

  addRepeatable(request: Repeatable, caller: R, stamp: Stamp): void {
    const sent = { caller, request, stamp };
    const queue = this.#repeatables.get(request.id);
    if (queue) queue.push(sent);
    else this.#repeatables.set(request.id, [sent]);
    this.#repeatableCount++;
  }

  abandon(owner: bigint, now: number): void {
    const sent = this.#acquires.get(owner);
    if (!sent) return;
    this.#acquires.delete(owner);
    this.#explained.delete(owner);
    if (now - this.#generationAt > GENERATION_MS || this.#abandoned.size >= GENERATION_SIZE) {
      this.#abandonedEarlier = this.#abandoned;
      this.#abandoned = new Map();
      this.#generationAt = now;
    }
    this.#abandoned.set(owner, sent.key);
  }

  /** Keeps an explanation for the next reply to its open acquire or inspection. It ignores any other. */
  explain({ id, cause, details }: Explanation): void {
    const open = this.#acquires.has(id) || this.#repeatables.get(id)?.[0]?.request.op === "inspect";
    if (open && isCause(cause)) this.#explained.set(id, { ...this.#explained.get(id), [cause]: details });
  }

  /** Returns the answer with its explanations, which no later answer gets. */
  withExplanations(answer: Answer): Answer {
    const explained = this.#explained.size > 0 ? this.#explained.get(answer.id) : undefined;
    if (!explained) return answer;
    this.#explained.delete(answer.id);
    return { ...answer, explained };
  }

  /** Removes the request that `answer` belongs to. Throws a `protocol` error, and removes nothing, if none fits. */
  match(answer: Answer, now: number): Match<A, R> {
    const { id, key, type } = answer;
    if (ANSWERS.acquire.includes(type)) {
      const sent = this.#acquires.get(id);
      if (sent?.key === key) {
        if (answer.type === "granted") checkGrant(answer, sent, now);
        this.#acquires.delete(id);
        this.#measure(sent.stamp, now);
        return { to: "acquire", caller: sent.caller };
      }
      for (const abandoned of [this.#abandoned, this.#abandonedEarlier]) {
        if (abandoned.get(id) === key && abandoned.delete(id)) return { to: "abandoned" };
      }
    }
    const queue = this.#repeatables.get(id) ?? [];
    const index = queue.findIndex(({ request }) => request.key === key && ANSWERS[request.op].includes(type));
    const sent = queue[index];
    if (!sent) throw malformed(`a reply (${type}) to a request that was never sent`);
    // The reply may belong to any open extension, so it proves only the earliest start and the shortest lease.
    let leaseS = Infinity;
    for (const { request } of queue) if (request.op === "extend") leaseS = Math.min(leaseS, request.leaseS);
    if (queue.length === 1) this.#repeatables.delete(id);
    else queue.splice(index, 1);
    this.#repeatableCount--;
    const leaseEnd = type === "extended" ? extensionEnd(sent.stamp.at, leaseS * 1000) : 0;
    this.#measure(sent.stamp, now);
    return { to: "repeatable", caller: sent.caller, leaseEnd };
  }

  #measure(sent: Stamp, now: number): void {
    this.roundTripMs = Math.min(this.roundTripMs, now - sent.at);
  }
}

function checkGrant(
  { slots, waitedMs }: Grant,
  { limit, weight, stamp }: SentAcquire<unknown>,
  now: number,
): void {
  const permit = limit !== EXCLUSIVE && limit !== SHARED;
  if (slots.length !== (permit ? weight : 0) || slots.some((slot) => slot >= limit)) {
    throw malformed("a grant with a wrong slot");
  }
  if (!isPossibleWait(stamp.at, now, waitedMs)) throw malformed(`the impossible wait of ${waitedMs} ms`);
}
