import type { Demand } from "./acquire.js";
import { LockTimeoutError, quote } from "./core/errors.js";
import type { KeyState } from "./core/state.js";
import { now } from "./runtime/clock.js";
import type { Ticket } from "./ticket.js";

const EXPLAIN_MS = 100;
const AGE_MS_MAX = 500;
/** The leader keeps this many of a session's inspections free of watches. */
const LOOKUPS_MAX = 1000;

type Lookup = Promise<KeyState | undefined>;

/** Finds the holders that timeouts name. */
export class HolderLookups {
  /** By key, oldest first. */
  readonly #latest = new Map<string, { readonly lookup: Lookup; readonly sentAt: number }>();
  #open = 0;

  /** @param inspect Fails after `graceMs` and one round trip. */
  constructor(private readonly inspect: (key: string, graceMs: number) => Promise<KeyState>) {}

  /** Shares a recent look-up, unless it is older than the call and so may name a holder that was never in the way. */
  get(key: string, began: number, time: number): Lookup | undefined {
    const latest = this.#latest.get(key);
    if (latest && latest.sentAt > Math.max(began, time - AGE_MS_MAX)) return latest.lookup;
    if (this.#open >= LOOKUPS_MAX) return undefined;
    this.#latest.delete(key);
    for (const [oldest, { sentAt }] of this.#latest) {
      if (sentAt > time - AGE_MS_MAX && this.#latest.size < LOOKUPS_MAX) break;
      this.#latest.delete(oldest);
    }
    this.#open++;
    const lookup = this.inspect(key, EXPLAIN_MS)
      .catch(() => undefined)
      .finally(() => this.#open--);
    this.#latest.set(key, { lookup, sentAt: time });
    return lookup;
  }
}

function timedOut(keys: readonly string[], cause = "it stayed in use", state?: KeyState): LockTimeoutError {
  const message = `cannot lock ${keys.map(quote).join(", ")} within the wait: ${cause}; try again, or raise waitMs`;
  return new LockTimeoutError(message, state);
}

/** Returns the error for a wait that ran out. It names what was in the way if the leader says so quickly. */
export async function explainTimeout(
  holders: HolderLookups,
  { keys, limit, pool, weight }: Demand,
  held: readonly Ticket[],
  began: number,
): Promise<Error> {
  const own = keys.find((key) =>
    held.some((ticket) => ticket.slot === undefined && ticket.keys.includes(key)),
  );
  if (own !== undefined) {
    return new LockTimeoutError(
      `cannot lock ${quote(own)}: the caller already holds it; release that ticket first`,
    );
  }
  const states = await Promise.all(keys.map((key) => holders.get(key, began, now())));
  for (const state of states) {
    const holder = state?.holders[0];
    if (!state || !holder) continue;
    const others = state.holderCount > 1 ? ` and ${state.holderCount - 1} more` : "";
    const note = holder.note ? ` (${quote(holder.note)})` : "";
    const writer = holder.shared && state.waiting > 0 ? ", and a waiting writer stops later readers" : "";
    const weighted = holder.slot !== undefined && (weight > 1 || state.inUse !== state.holderCount);
    const total = pool ? state.poolLimit : limit;
    const permits = weighted
      ? `, with ${state.inUse}${total ? ` of ${total}` : ""} permits in use, and the call needs ${weight}`
      : "";
    return timedOut(
      keys,
      `${quote(state.key)} is held by ${quote(holder.name)}${note}${others}${writer}${permits}`,
      state,
    );
  }
  const blocked = states.find((state) => state?.blockedBy);
  if (!blocked) return timedOut(keys);
  return timedOut(
    keys,
    `an earlier request for ${quote(blocked.key)} waits for ${quote(blocked.blockedBy)}`,
    blocked,
  );
}
