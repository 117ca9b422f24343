const INHERITED = Symbol("fields");

/**
 * Makes `bigint` fields into accessors on an error's prototype. BullMQ ignores `toJSON` and passes every own property to
 * `JSON.stringify`, which throws for a `bigint`. Loggers that use `for...in` still see the fields.
 */
export function inheritFields(prototype: object, ...names: string[]): void {
  for (const name of names) {
    Object.defineProperty(prototype, name, {
      configurable: true,
      enumerable: true,
      get() {
        return this[INHERITED]?.[name];
      },
      set(value) {
        this[INHERITED] = { ...this[INHERITED], [name]: value };
      },
    });
  }
}

/** Copies an object's fields for `JSON.stringify`. JSON has no 64-bit integers, so a `bigint` becomes a decimal string. */
export function jsonFields(object: object): Record<string, unknown> {
  return Object.fromEntries(
    Object.entries({ ...Reflect.get(object, INHERITED), ...object }).map(([name, value]) => [
      name,
      typeof value === "bigint" ? String(value) : value,
    ]),
  );
}

/** Lets `JSON.stringify` accept a plain object with `bigint` fields. Comparisons and copies do not see the method. */
export function withJson<T extends object>(object: T): T {
  return Object.defineProperty(object, "toJSON", { value: () => jsonFields(object) });
}
