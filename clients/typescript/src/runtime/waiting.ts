import { Alarm } from "./alarms.js";
import { now } from "./clock.js";

const subscriptions = new WeakMap<AbortSignal, Set<() => void>>();
const nothing = () => {};

/**
 * Calls `listener` when `signal` aborts, and returns a function that unsubscribes.
 * All subscribers share one event listener, because Node warns about a signal with more than ten.
 */
export function onAbort(signal: AbortSignal | undefined, listener: () => void): () => void {
  if (!signal) return nothing;
  const all = subscriptions.get(signal) ?? new Set();
  if (all.size === 0) {
    subscriptions.set(signal, all);
    signal.addEventListener("abort", callSubscribers);
  }
  all.add(listener);
  return () => {
    // Node keeps a signal from `AbortSignal.any` or `AbortSignal.timeout` alive while it has a listener.
    if (all.delete(listener) && all.size === 0) signal.removeEventListener("abort", callSubscribers);
  };
}

function callSubscribers(this: AbortSignal): void {
  for (const listener of subscriptions.get(this) ?? []) listener();
}

/** Stops waiting for `promise` when `signal` aborts. The work behind the promise goes on. */
export function abortable<T>(promise: Promise<T>, signal: AbortSignal | undefined): Promise<T> {
  if (!signal) return promise;
  return new Promise((resolve, reject) => {
    const abort = () => {
      unsubscribe();
      reject(signal.reason);
    };
    const unsubscribe = onAbort(signal, abort);
    if (signal.aborted) abort();
    promise.finally(unsubscribe).then(resolve, reject);
  });
}

/** Returns the result of `promise`, or of `late` if the promise takes longer than `ms`. */
export async function within<T>(ms: number, promise: Promise<T>, late: () => T): Promise<T> {
  let alarm: Alarm | undefined;
  const expiry = new Promise((resolve) => {
    alarm = new Alarm(resolve);
    alarm.set(now() + ms);
  });
  try {
    return await Promise.race([promise, expiry.then(late)]);
  } finally {
    alarm?.clear();
  }
}

/** Work that a shutdown waits for. Only one caller may wait at a time. */
export class OpenSet<T> extends Set<T> {
  #onEmpty: () => void = nothing;

  override delete(item: T): boolean {
    const found = super.delete(item);
    if (this.size === 0) this.#onEmpty();
    return found;
  }

  /** Resolves when the set is empty, or after `ms`. */
  async emptied(ms: number): Promise<void> {
    if (this.size > 0) await within<void>(ms, new Promise((resolve) => (this.#onEmpty = resolve)), nothing);
  }
}

export async function sleep(ms: number, signal: AbortSignal | undefined): Promise<void> {
  signal?.throwIfAborted();
  const { promise: aborted, reject } = Promise.withResolvers<void>();
  const unsubscribe = onAbort(signal, () => reject(signal?.reason));
  await within(ms, aborted, nothing).finally(unsubscribe);
}

/** Returns a controller whose signal calls `check` before it reports its state, so that `check` can abort it in time. */
export function checkingController(check: () => void): AbortController {
  const controller = new AbortController();
  for (const name of ["aborted", "reason", "throwIfAborted"]) {
    Object.defineProperty(controller.signal, name, {
      get() {
        check();
        return Reflect.get(AbortSignal.prototype, name, controller.signal);
      },
    });
  }
  return controller;
}
