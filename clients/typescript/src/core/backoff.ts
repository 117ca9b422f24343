/** Delays that double up to a limit. Each is shortened by up to half, so that clients do not retry in step. */
export class Backoff {
  #nextMs: number;

  constructor(
    readonly firstMs: number,
    readonly longestMs: number,
  ) {
    this.#nextMs = firstMs;
  }

  next(): number {
    const delay = this.#nextMs * (1 - Math.random() / 2);
    this.#nextMs = Math.min(this.longestMs, this.#nextMs * 2);
    return delay;
  }

  reset(): void {
    this.#nextMs = this.firstMs;
  }
}
