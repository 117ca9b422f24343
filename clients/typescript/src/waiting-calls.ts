import { LockTimeoutError, quote } from "./core/errors.js";
import type { Cluster } from "./net/cluster.js";

/** Counts the open calls that have the option `maxWaiting`. */
export class WaitingCalls {
  /** An idle key has no entry. */
  readonly #byKey = new Map<string, number>();

  constructor(private readonly cluster: Cluster) {}

  /** Counts a new call on each of its keys, or returns its refusal. */
  add(keys: readonly string[], limit: number, time: number): LockTimeoutError | undefined {
    const { cluster } = this;
    const full = keys.find((key) => (this.#byKey.get(key) ?? 0) >= limit);
    if (full === undefined) {
      for (const key of keys) this.#byKey.set(key, (this.#byKey.get(key) ?? 0) + 1);
      return undefined;
    }
    const unavailable = cluster.inOutage(time);
    const cause = `the limit maxWaiting: ${limit} is reached, because that many calls of this broker already wait for ${quote(full)}`;
    const remedy = unavailable ? cluster.explain() : "try again later, or raise the limit";
    const message = `cannot lock ${keys.map(quote).join(", ")}: ${cause}; ${remedy}`;
    return new LockTimeoutError(message, undefined, { unavailable });
  }

  delete(keys: readonly string[]): void {
    for (const key of keys) {
      const count = (this.#byKey.get(key) ?? 0) - 1;
      if (count > 0) this.#byKey.set(key, count);
      else this.#byKey.delete(key);
    }
  }
}
