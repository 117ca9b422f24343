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
  /** How long the first call had waited when the window was last refilled, or 0 if it belongs to a burst. */
  #delayMs = 0;

  get full(): boolean {
    return this.#since.size >= CALLS_MAX;
  }

  add(call: () => void, time: number): void {
    if (this.#since.size === 0) this.#emptyAt = time;
    this.#since.set(call, time);
  }

  delete(call: () => void): void {
    this.#since.delete(call);
    if (this.#since.size === 0) this.#delayMs = 0;
  }

  /** Whether sending a call now would overtake another. */
  precedes(call: () => void): boolean {
    return this.#since.size > 0 && this.#resumed !== call;
  }

  /**
   * Whether a new call is refused, because calls have long been arriving faster than the leader reads them.
   * A few calls behind a burst do not count.
   */
  isTooSlowFor(waitMs: number): boolean {
    return this.#since.size > WINDOW_CALLS && this.#delayMs > Math.max(DELAY_MS_MAX, waitMs / 2);
  }

  windowOpened(time: number): void {
    this.resume();
    const [arrived = time] = this.#since.values();
    this.#delayMs = arrived - this.#emptyAt > BURST_MS ? time - arrived : 0;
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
