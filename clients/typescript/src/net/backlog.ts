import { WINDOW_CALLS } from "./session.js";

/** Calls that arrive within this time count as a single burst, which is accepted however long it takes. */
const BURST_MS = 2000;
const DELAY_MS_MAX = 1000;
const CALLS_MAX = 100_000;

/** The new acquires that wait for the leader's send window, oldest first. Each is the function that tries again. */
export class Backlog {
  readonly #since = new Map<() => void, number>();
  #resumed: (() => void) | undefined;
  #emptyAt = 0;
  #saturated = false;

  /** Whether calls have long been arriving faster than the leader reads them. A few behind a burst do not count. */
  get saturated(): boolean {
    return this.#saturated && this.#since.size > WINDOW_CALLS;
  }

  get full(): boolean {
    return this.#since.size >= CALLS_MAX;
  }

  add(call: () => void, time: number): void {
    if (this.#since.size === 0) this.#emptyAt = time;
    this.#since.set(call, time);
  }

  delete(call: () => void): void {
    this.#since.delete(call);
    if (this.#since.size === 0) this.#saturated = false;
  }

  /** Whether sending a call now would overtake another. */
  precedes(call: () => void): boolean {
    return this.#since.size > 0 && this.#resumed !== call;
  }

  windowOpened(time: number): void {
    this.resume();
    const [arrived] = this.#since.values();
    this.#saturated =
      arrived !== undefined && arrived - this.#emptyAt > BURST_MS && time - arrived > DELAY_MS_MAX;
  }

  /** Lets the calls try again, up to the first that stays. */
  resume(): void {
    if (this.#resumed) return;
    for (const call of this.#since.keys()) {
      this.#resumed = call;
      call();
      if (this.#since.has(call)) break;
    }
    this.#resumed = undefined;
  }
}
