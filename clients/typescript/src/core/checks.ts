/** Checks of arguments. They take `unknown`, because JavaScript callers have no compiler. */

import { isGeneratorFunction } from "node:util/types";
import { InvalidInputError, quote } from "./errors.js";
import { KEY_BYTES_MAX, LEASE_S_MAX, LIMIT_MAX, TOKEN_LIMIT } from "./frames.js";

const KEYS_MAX = 16;
const NOTE_BYTES_MAX = 256;

export function invalid(field: string, value: unknown, range: string): InvalidInputError {
  return new InvalidInputError(field, quote(value), range);
}

export function isKey(text: string): boolean {
  // UTF-8 has no encoding for a lone surrogate, so two such keys could become one.
  return Buffer.byteLength(text) <= KEY_BYTES_MAX && /^[^ \r\n\p{Cs}]+$/u.test(text);
}

export function checkKey(key: unknown): string {
  if (typeof key === "string" && isKey(key)) return key;
  throw invalid("key", key, `1 to ${KEY_BYTES_MAX} bytes of UTF-8 without spaces or line breaks`);
}

/** Returns the distinct keys of a key set, or a single key as a set of one. */
export function checkKeys(keys: unknown): [string, ...string[]] {
  if (!Array.isArray(keys)) return [checkKey(keys)];
  const distinct = new Set(Array.from(keys, checkKey));
  const [first, ...rest] = distinct;
  if (first !== undefined && distinct.size <= KEYS_MAX) return [first, ...rest];
  throw new InvalidInputError("keys", `(${distinct.size} keys)`, `1 to ${KEYS_MAX} distinct keys`);
}

export function checkDuration(field: string, ms: unknown, least: number, most: number): number {
  if (typeof ms === "number" && ms >= least && ms <= most) return ms;
  throw invalid(field, ms, `${least} to ${most} milliseconds`);
}

/** Returns the lease in whole seconds, rounded up. */
export function checkLease(ms: unknown): number {
  const most = LEASE_S_MAX * 1000;
  if (typeof ms === "number" && ms > most) {
    const remedy = `for longer work, lock with a short lease and autoExtendMs: ${ms}, which extends it for that long`;
    throw new InvalidInputError("leaseMs", quote(ms), `1 to ${most} milliseconds`, remedy);
  }
  return Math.ceil(checkDuration("leaseMs", ms, 1, most) / 1000);
}

/** Returns for how many milliseconds after its grant a lease is extended. */
export function checkExtension({
  autoExtend,
  autoExtendMs,
}: {
  autoExtend?: unknown;
  autoExtendMs?: unknown;
}): number {
  const on = checkFlag("autoExtend", autoExtend, true);
  if (autoExtendMs === undefined) return on ? Infinity : 0;
  if (!on) throw invalid("autoExtendMs", autoExtendMs, "no value beside autoExtend: false");
  return checkDuration("autoExtendMs", autoExtendMs, 0, Infinity);
}

export function checkLimit(limit: unknown): number {
  if (typeof limit === "number" && Number.isInteger(limit) && limit >= 1 && limit <= LIMIT_MAX) return limit;
  throw invalid("limit", limit, `an integer from 1 to ${LIMIT_MAX}, or "pool"`);
}

export function checkWeight(weight: unknown, limit: number | "pool"): number {
  const [highest, name] =
    limit === "pool" ? [LIMIT_MAX, "the pool's limit"] : [limit, `the limit of ${limit}`];
  if (typeof weight === "number" && Number.isInteger(weight) && weight >= 1 && weight <= highest)
    return weight;
  throw invalid("weight", weight, `an integer from 1 to ${name}`);
}

/** Returns the slots of a ticket that the application has made, in rising order. */
export function checkSlots({ slot, slots }: { slot?: unknown; slots?: unknown }): number[] {
  const listed = slots ?? (slot === undefined || slot === null ? [] : [slot]);
  if (!Array.isArray(listed) || !listed.every((each) => Number.isInteger(each) && each >= 0))
    throw invalid("slots", slots ?? slot, "integers of 0 or more, such as ticket.slots");
  if (slot !== undefined && slot !== null && !listed.includes(slot))
    throw invalid("slots", slots, `a copy of ticket.slots, which includes its slot ${slot}`);
  return [...new Set(listed)].sort((one, other) => one - other);
}

export function checkMaxWaiting(count: unknown): number {
  if (typeof count === "number" && Number.isInteger(count) && count >= 1) return count;
  throw invalid("maxWaiting", count, "an integer of 1 or more");
}

export function checkNote(note: unknown): string {
  if (
    typeof note === "string" &&
    !/[\p{Cc}\p{Cs}]/u.test(note) &&
    Buffer.byteLength(note) <= NOTE_BYTES_MAX
  ) {
    return note;
  }
  throw invalid("note", note, `at most ${NOTE_BYTES_MAX} bytes of UTF-8 without control characters`);
}

export function checkToken(token: unknown): bigint {
  if (typeof token === "bigint" && token > 0n && token < TOKEN_LIMIT) return token;
  throw invalid("token", token, "a bigint from 1 to 2^62 - 1, such as ticket.token");
}

export function checkFlag(field: string, flag: unknown, fallback: boolean): boolean {
  if (flag === undefined || typeof flag === "boolean") return flag ?? fallback;
  throw invalid(field, flag, "true or false");
}

export function checkFunction(field: string, value: unknown): void {
  if (typeof value !== "function") throw invalid(field, value, "a function");
}

/** A generator's body would only run after the release. */
export function checkWork(work: unknown): void {
  checkFunction("work", work);
  if (!isGeneratorFunction(work)) return;
  throw new InvalidInputError(
    "work",
    "(a generator function, whose body would run after the release)",
    "a plain or async function",
    "take the lock inside the generator with `await using`",
  );
}

/** Refuses unknown options, because a misspelt `waitMs` would otherwise select the default without a word. */
export function checkOptions(options: unknown, known: readonly string[]): void {
  if (typeof options !== "object" || options === null) throw invalid("options", options, "an object");
  if (options instanceof AbortSignal) throw invalid("options", options, "{ signal }, not the signal itself");
  for (const name of Object.keys(options)) {
    if (!known.includes(name)) throw invalid("option", name, `one of ${known.join(", ")}`);
  }
  const { signal } = options as { signal?: Partial<AbortSignal> | null };
  if (signal !== undefined && typeof signal?.addEventListener !== "function") {
    throw invalid("signal", signal, "an AbortSignal");
  }
}
