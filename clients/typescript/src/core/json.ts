import { isMainThread } from "node:worker_threads";

/** Copies an object's fields for `JSON.stringify`. JSON has no 64-bit integers, so a `bigint` becomes a decimal string. */
export function jsonFields(object: object): Record<string, unknown> {
  return Object.fromEntries(
    Object.entries(object).map(([name, value]) => [name, typeof value === "bigint" ? String(value) : value]),
  );
}

/** Lets `JSON.stringify` accept a plain object with `bigint` fields. Comparisons and copies do not see the method. */
export function withJson<T extends object>(object: T): T {
  return Object.defineProperty(object, "toJSON", { value: () => jsonFields(object) });
}

/**
 * Makes `toJSON` an own property of an error with `bigint` fields. BullMQ copies only own properties, and passes the
 * copy to `JSON.stringify`. The fields stay own properties too, because programs spread and log them.
 *
 * In a worker thread, older versions of BullMQ pass that copy to `postMessage`, which throws for a function.
 */
export function ownJson(error: { toJSON(): unknown }): void {
  if (!isMainThread) return;
  Object.defineProperty(error, "toJSON", { value: error.toJSON, writable: true, configurable: true });
}
