/** Turns the arguments of a locking call into a validated request. */

import type { Demand } from "./acquire.js";
import {
  checkDuration,
  checkExtension,
  checkFlag,
  checkKey,
  checkKeys,
  checkLease,
  checkLimit,
  checkMaxWaiting,
  checkNote,
  checkOptions,
  checkWeight,
  invalid,
} from "./core/checks.js";
import { EXCLUSIVE, encodeOptions, LIMIT_MAX, SHARED } from "./core/frames.js";
import type { LockOptions, PoolOptions, SemaphoreOptions, WaitOptions } from "./options.js";
import { Ticket } from "./ticket.js";

export const DEFAULT_MS = 30_000;
const INSIDE_MAX = 32;
export const HOLD_OPTIONS = ["leaseMs", "autoExtend", "autoExtendMs", "confirmRelease", "signal"];
const COMMON_OPTIONS = [...HOLD_OPTIONS, "maxWaiting", "minWorkBudgetMs", "note", "inside"];
const TRY_OPTIONS = [...COMMON_OPTIONS, "shared"];
export const LOCK_OPTIONS = ["waitMs", ...TRY_OPTIONS];
export const SEMAPHORE_OPTIONS = ["limit", "weight", "allowOtherLimits", "waitMs", ...COMMON_OPTIONS];

export function lockDemand(keys: unknown, options: LockOptions): Demand {
  refuseWeight(options);
  checkOptions(options, LOCK_OPTIONS);
  const distinct = checkKeys(keys);
  const shared = checkFlag("shared", options.shared, false);
  if (shared && distinct.length > 1) throw invalid("shared", true, "false for a key set");
  return demand(distinct, shared ? SHARED : EXCLUSIVE, 1, false, options);
}

export function tryDemand(keys: unknown, options: LockOptions): Demand {
  refuseWeight(options);
  checkOptions(options, TRY_OPTIONS);
  return lockDemand(keys, { ...options, waitMs: 0 });
}

export function semaphoreDemand(name: unknown, options: SemaphoreOptions | PoolOptions): Demand {
  checkOptions(options, SEMAPHORE_OPTIONS);
  const otherLimits =
    options.limit !== "pool" && checkFlag("allowOtherLimits", options.allowOtherLimits, false);
  const key = checkKey(name);
  const limit = options.limit === "pool" ? "pool" : checkLimit(options.limit);
  const weight = options.weight === undefined ? 1 : checkWeight(options.weight, limit);
  return demand([key], limit, weight, otherLimits, options);
}

function refuseWeight(options: unknown): void {
  const { weight } = Object(options);
  if (weight !== undefined) throw invalid("weight", weight, "no value, except for a semaphore with a limit");
}

/** Returns the outer tickets of a nested request that are still held. */
export function heldTickets(inside: unknown): Ticket[] {
  if (inside === undefined) return [];
  const tickets: unknown[] = Array.isArray(inside) ? inside : [inside];
  if (!tickets.every((ticket) => ticket instanceof Ticket)) {
    throw invalid("inside", inside, "a ticket or an array of tickets");
  }
  return [...new Set(tickets)].filter((ticket) => ticket.held);
}

function demand(
  keys: Demand["keys"],
  limit: number | "pool",
  weight: number,
  otherLimits: boolean,
  options: WaitOptions,
): Demand {
  const { waitMs = DEFAULT_MS, leaseMs = DEFAULT_MS, minWorkBudgetMs = 0, note, inside, signal } = options;
  const leaseS = checkLease(leaseMs);
  // A full list tells the leader that the caller may hold more.
  const held = heldTickets(inside)
    .map((ticket) => ticket.token)
    .sort((one, other) => Number(one - other))
    .slice(0, INSIDE_MAX);
  const pool = limit === "pool";
  const words = encodeOptions(otherLimits, held, note === undefined ? "" : checkNote(note), weight, pool);
  return {
    keys,
    limit: pool ? LIMIT_MAX : limit,
    pool,
    weight,
    leaseS,
    options: words || limit !== EXCLUSIVE ? words : undefined,
    waitMs: checkDuration("waitMs", waitMs, 0, Infinity),
    maxWaiting: options.maxWaiting === undefined ? undefined : checkMaxWaiting(options.maxWaiting),
    minWorkBudgetMs: checkDuration("minWorkBudgetMs", minWorkBudgetMs, 0, leaseS * 1000),
    autoExtendMs: checkExtension(options),
    confirmRelease: checkFlag("confirmRelease", options.confirmRelease, true),
    signal,
  };
}
