/** One grant on a key. */
export interface Holder {
  /** The fencing token. */
  readonly token: bigint;
  /** The holder's program name, host and process id. */
  readonly name: string;
  readonly note: string;
  readonly heldMs: number;
  readonly leaseLeftMs: number;
  readonly leaseMs: number;
  /** All keys of a key set that the client token may see, and otherwise the inspected key. */
  readonly keys: readonly string[];
  /** Whether the holder is a reader. */
  readonly shared: boolean;
  /** The semaphore's limit, for a permit. */
  readonly limit: number | undefined;
  /** The permit's number, from 0 to `limit - 1`. With a weight, the lowest one. */
  readonly slot: number | undefined;
  /** How many permits the grant has: 1 unless it is weighted. A broker always sets it, and a test's literal need not. */
  readonly weight?: number;
}

/** An operator's pause of a key. A paused key grants nothing new, but its holders and waiters stay. */
export interface Pause {
  readonly key: string;
  /** Who has paused the key. It may be empty, like the reason. */
  readonly who: string;
  readonly reason: string;
  /** The Unix time in milliseconds at which the pause ends, unless it lasts until an operator resumes the key. */
  readonly untilMs: number | undefined;
}

/** What the leader knows about a key. */
export interface KeyState {
  readonly key: string;
  /** Changes whenever the holders change. */
  readonly version: bigint;
  /** The oldest 64 holders. */
  readonly holders: readonly Holder[];
  readonly holderCount: number;
  /** The sum of all holders' weights. A broker always sets it, and a test's literal need not. */
  readonly inUse?: number;
  readonly waiting: number;
  /** For a free key with waiters: the held key that they wait for. */
  readonly blockedBy: string | undefined;
  /** Present while the key is paused. */
  readonly pause?: Pause;
  /** The pool's limit, if the key is the name of a pool. */
  readonly poolLimit?: number;
}
