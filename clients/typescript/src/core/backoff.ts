/** Shortens a delay by up to half, so that clients do not retry in step. */
export function jittered(ms: number): number {
  return ms * (1 - Math.random() / 2);
}

/** Jittered delays that double up to a limit. */
export class Backoff {
  #nextMs: number;

  constructor(
    readonly firstMs: number,
    readonly longestMs: number,
  ) {
    this.#nextMs = firstMs;
  }

  next(): number {
    const delay = jittered(this.#nextMs);
    this.#nextMs = Math.min(this.longestMs, this.#nextMs * 2);
    return delay;
  }

  reset(): void {
    this.#nextMs = this.firstMs;
  }
}
