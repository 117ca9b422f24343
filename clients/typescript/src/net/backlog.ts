import { now } from "../runtime/clock.js";

const DELAY_MS_MIN = 100;
const TRY_DELAY_MS = 500;
const CALLS_MAX = 100_000;

/** The new acquires that wait for the leader's send window, oldest first. Each is the function that tries again. */
export class Backlog {
  readonly #since = new Map<() => void, number>();
  #resumed: (() => void) | undefined;
  /** How long the oldest call had waited when the window last opened. */
  #delayMs = 0;

  get full(): boolean {
    return this.#since.size >= CALLS_MAX;
  }

  add(call: () => void): void {
    this.#since.set(call, now());
  }

  delete(call: () => void): void {
    this.#since.delete(call);
    if (this.#since.size === 0) this.#delayMs = 0;
  }

  /** Whether sending a call now would overtake another. */
  precedes(call: () => void): boolean {
    return this.#since.size > 0 && this.#resumed !== call;
  }

  /** Whether a new call would spend too much of its wait here. */
  isTooSlowFor(waitMs: number): boolean {
    return this.#delayMs > (waitMs === 0 ? TRY_DELAY_MS : Math.max(waitMs / 4, DELAY_MS_MIN));
  }

  windowOpened(): void {
    const [oldest] = this.#since.values();
    if (oldest !== undefined) this.#delayMs = now() - oldest;
    this.resume();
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
