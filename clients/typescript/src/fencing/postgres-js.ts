/** What fencing needs from postgres.js, whose pool and transactions are functions. */

import { InvalidInputError } from "../core/errors.js";

/** The members through which Drizzle uses a transaction. */
export interface PostgresJs {
  unsafe(sql: string, ...rest: unknown[]): PromiseLike<unknown>;
  savepoint(run: (inner: PostgresJs) => unknown): PromiseLike<unknown>;
}

export function isPostgresJs(client: unknown): client is PostgresJs {
  return typeof client === "function" && Object.hasOwn(client, "unsafe");
}

/**
 * Refuses version 3, as a pool, a transaction, or behind Drizzle. When the database has ended a transaction, that
 * version reconnects under it, and each later statement commits by itself without a mark.
 */
export function refuseOldPostgresJs(source: unknown): void {
  const client: unknown = isPostgresJs(source) ? source : Object(source).session?.client;
  // The driver does not tell its version. Version 4 gave the pool `stats`, and a transaction `rollback`.
  if (!isPostgresJs(client) || "stats" in client || "rollback" in client) return;
  throw new InvalidInputError(
    "database",
    "(postgres.js 3 reconnects under an open transaction, so a stale holder could write)",
    "postgres.js 4 or later, or pg",
    "run `npm install postgres@4`",
  );
}
