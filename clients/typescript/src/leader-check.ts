import type { Answer } from "./core/decoder.js";
import { AT_ONCE } from "./core/frames.js";
import type { Stamp } from "./core/table.js";
import type { RepeatableCaller, Session } from "./net/session.js";
import { Alarm } from "./runtime/alarms.js";
import { now } from "./runtime/clock.js";
import { randomId } from "./runtime/ids.js";

type Settle = (serves: boolean) => void;

const latest = new WeakMap<Session, LeaderCheck>();

/**
 * Finds out whether a session's node still serves as the leader, with one inspection and no retry. Calls share an open
 * check if it was written after their `request`, and so cannot overtake its grant. Returns a function that unsubscribes.
 */
export function checkLeader(session: Session, key: string, request: number, settle: Settle): () => void {
  let check = latest.get(session);
  if (!check || check.done || check.follows < request) {
    check = new LeaderCheck(session, key);
    latest.set(session, check);
  }
  return check.subscribe(settle);
}

class LeaderCheck implements RepeatableCaller {
  readonly follows: number;
  done = false;
  readonly #stamp: Stamp;
  readonly #patienceMs: number;
  // The time counts from the write, so that a blocked event loop does not look like an outage.
  readonly #alarm = new Alarm((time) => {
    if (time < this.#stamp.at + this.#patienceMs) this.#alarm.set(this.#stamp.at + this.#patienceMs);
    else this.#finish(false);
  });
  readonly #subscribers = new Set<Settle>();

  constructor(session: Session, key: string) {
    const time = now();
    this.#patienceMs = session.patienceMs;
    this.follows = session.acquiresSent;
    this.#stamp = session.sendRepeatable(
      { op: "inspect", id: randomId(), key, version: AT_ONCE, token: 0n },
      this,
      time,
    );
    this.#alarm.set(time + this.#patienceMs);
  }

  answered(answer: Answer): void {
    this.#finish(answer.type !== "notLeader");
  }

  subscribe(settle: Settle): () => void {
    this.#subscribers.add(settle);
    return () => {
      if (this.#subscribers.delete(settle) && this.#subscribers.size === 0) this.#finish(false);
    };
  }

  #finish(serves: boolean): void {
    if (this.done) return;
    this.done = true;
    this.#alarm.clear();
    for (const settle of this.#subscribers) settle(serves);
  }
}
