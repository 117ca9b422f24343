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
}
