import { LockTimeoutError, quote } from "./core/errors.js";
import type { KeyState } from "./core/state.js";
import { now } from "./runtime/clock.js";
import type { Ticket } from "./ticket.js";

const EXPLAIN_MS = 100;
const PERIOD_MS = 500;
const PER_KEY = 4;
const PER_PERIOD = 64;

type Lookup = Promise<KeyState | undefined>;

/** Finds the holders that timeouts name. A lone timeout gets a fresh answer, and those of a rush share recent ones. */
export class HolderLookups {
  readonly #open = new Map<string, Lookup>();
  readonly #recent = new Map<string, { readonly lookup: Lookup; readonly count: number }>();
  #periodEnd = 0;
  #sent = 0;

  constructor(private readonly inspect: (key: string, withinMs: number) => Promise<KeyState>) {}

  get(key: string): Lookup | undefined {
    if (this.#open.has(key)) return this.#open.get(key);
    if (now() >= this.#periodEnd) {
      this.#periodEnd = now() + PERIOD_MS;
      this.#sent = 0;
      this.#recent.clear();
    }
    const { lookup: last, count = 0 } = this.#recent.get(key) ?? {};
    if (count >= PER_KEY || (this.#sent >= PER_PERIOD && this.#open.size > 0)) return last;
    const lookup = this.inspect(key, EXPLAIN_MS)
      .catch(() => undefined)
      .finally(() => this.#open.delete(key));
    this.#sent++;
    this.#open.set(key, lookup);
    this.#recent.set(key, { lookup, count: count + 1 });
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
  keys: readonly string[],
  held: readonly Ticket[],
): Promise<Error> {
  const own = keys.find((key) =>
    held.some((ticket) => ticket.slot === undefined && ticket.keys.includes(key)),
  );
  if (own !== undefined) {
    return new LockTimeoutError(
      `cannot lock ${quote(own)}: the caller already holds it; release that ticket first`,
    );
  }
  const states = await Promise.all(keys.map((key) => holders.get(key)));
  for (const state of states) {
    const holder = state?.holders[0];
    if (!state || !holder) continue;
    const others = state.holderCount > 1 ? ` and ${state.holderCount - 1} more` : "";
    const note = holder.note ? ` (${quote(holder.note)})` : "";
    const writer = holder.shared && state.waiting > 0 ? ", and a waiting writer stops later readers" : "";
    return timedOut(
      keys,
      `${quote(state.key)} is held by ${quote(holder.name)}${note}${others}${writer}`,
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
