/**
 * Node's scheduling functions and clocks, as they were when the library was loaded.
 *
 * Leases run in real time, so the fake timers of an application's tests must not reach them. No other file may use
 * the global timers, `process.nextTick`, `queueMicrotask`, `Date` or `performance`.
 */

import { AsyncResource } from "node:async_hooks";
import { performance } from "node:perf_hooks";
import * as timers from "node:timers";
import { runInThisContext } from "node:vm";

/** Jest loads modules in a sandbox, whose globals can be fake from the start. */
const outside: typeof globalThis = runInThisContext("globalThis");

export const { setTimeout, clearTimeout, setImmediate } = timers;
export const { nextTick } = outside.process;
const RealDate = outside.Date;
export const wallMs = RealDate.now;
export const monotonicMs = performance.now.bind(performance);

/** Formats a Unix time in milliseconds. A time beyond the range of dates becomes the last one. */
export function isoTime(ms: number): string {
  return new RealDate(Math.min(ms, 8.64e15)).toISOString();
}

const background = new AsyncResource("ticketing");

/**
 * Runs `start` outside the caller's async context. A timer or socket that all calls share would otherwise keep one
 * caller's `AsyncLocalStorage` stores alive, and show them to the others.
 */
export function inBackground<T>(start: () => T): T {
  return background.runInAsyncScope(start);
}
