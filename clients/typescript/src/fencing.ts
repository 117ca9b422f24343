/** Fencing on PostgreSQL, with the same `ticketing_marks` table and row locks as the other libraries. */

import { checkKeys, checkOptions, checkToken, invalid } from "./core/checks.js";
import { quote } from "./core/errors.js";

type Rows = readonly unknown[] | { readonly rows: readonly unknown[] };

/** Runs one statement with `$1` placeholders in the caller's transaction, and returns its rows as objects. */
export type QueryFunction = (sql: string, values: string[]) => PromiseLike<Rows>;

/** A `pg` client, anything else with such a `query` method, or the function itself. */
export type Database = QueryFunction | { query(sql: string, values: string[]): PromiseLike<Rows> };

/** The fields of a `Ticket` that fencing reads. */
export interface Fenced {
  readonly keys: readonly string[];
  readonly token: bigint;
  readonly slot?: number | undefined;
  readonly shared?: boolean | undefined;
}

export interface MarksOptions {
  /** An unquoted name, optionally with a schema. Default: `ticketing_marks`. */
  readonly table?: string | undefined;
}

/** A later holder has already written. Roll back, and lock again to retry. */
export class StaleTokenError extends Error {
  override readonly name = "StaleTokenError";

  constructor(
    readonly key: string,
    readonly token: bigint,
    /** The highest token that has written. */
    readonly mark: bigint,
  ) {
    super(`token ${token} for ${quote(key)} is stale: token ${mark} has already written; roll back`);
  }
}

/** The statements did not run in one transaction, so the mark would not protect the write that follows. */
export class NoTransactionError extends Error {
  override readonly name = "NoTransactionError";

  constructor() {
    super(
      "cannot fence outside a transaction: take one client from the pool, run BEGIN, and pass that client",
    );
  }
}

/** Returns the `CREATE TABLE IF NOT EXISTS` statement for the marks table. Run it once, in a migration. */
export function marksSchema(options: MarksOptions = {}): string {
  return `CREATE TABLE IF NOT EXISTS ${tableName(options)} (key text COLLATE "C" PRIMARY KEY, token bigint NOT NULL)`;
}

/**
 * Checks a ticket's fencing token against the mark of each of its keys, and raises the marks to it.
 * Call this first in the transaction that it protects. Other writers then wait until that transaction ends.
 * A reader's ticket leaves the marks as they are, so that it does not reject other readers.
 *
 * @throws StaleTokenError A later holder has written. Roll back.
 * @throws NoTransactionError `database` is a pool, or has no open transaction.
 */
export async function advanceMarks(
  database: Database,
  ticket: Fenced,
  options: MarksOptions = {},
): Promise<void> {
  const table = tableName(options);
  const token = checkToken(ticket?.token);
  const keys = markKeys(ticket);
  const read = reader(database);
  // A query function hides its connection, so only the server can say whether two statements share a transaction.
  const transaction = await read("SELECT txid_current()::text AS value", []);
  if (transaction !== (await read("SELECT txid_current()::text AS value", [])))
    throw new NoTransactionError();

  // Tokens travel as text, because drivers differ in how they convert a bigint.
  const insert = `INSERT INTO ${table} AS mark (key, token) VALUES ($1, $2::text::bigint) ON CONFLICT (key)`;
  for (const key of keys) {
    let mark: string | undefined;
    if (ticket.shared) {
      // Only an existing row can be locked.
      await read(`${insert} DO NOTHING RETURNING token::text AS value`, [key, "0"]);
      mark = await read(`SELECT token::text AS value FROM ${table} WHERE key = $1 FOR SHARE`, [key]);
    } else {
      const raise =
        "DO UPDATE SET token = GREATEST(mark.token, excluded.token) RETURNING token::text AS value";
      mark = await read(`${insert} ${raise}`, [key, String(token)]);
    }
    if (mark === undefined) throw unreadable();
    if (BigInt(mark) > token) throw new StaleTokenError(key, token, BigInt(mark));
  }
}

/** All libraries lock the rows in UTF-8 byte order, so that overlapping key sets cannot deadlock. */
function markKeys({ keys, slot }: Fenced): string[] {
  return checkKeys(keys)
    .map((key) => (slot === undefined || slot === null ? key : `${key} ${slot}`))
    .sort((one, other) => Buffer.compare(Buffer.from(one), Buffer.from(other)));
}

/** Returns a function that runs a statement and returns the `value` of its first row, if it has a row. */
function reader(database: Database): (sql: string, values: string[]) => Promise<string | undefined> {
  if (typeof database !== "function" && typeof database?.query !== "function") throw unreadable();
  return async (sql, values) => {
    const result = await (typeof database === "function"
      ? database(sql, values)
      : database.query(sql, values));
    const rows: unknown = Array.isArray(result) ? result : (result as { rows?: unknown } | undefined)?.rows;
    if (!Array.isArray(rows)) throw unreadable();
    if (rows.length === 0) return undefined;
    const value: unknown = rows[0]?.value;
    if (typeof value !== "string" || !/^-?\d+$/.test(value)) throw unreadable();
    return value;
  };
}

function unreadable(): Error {
  return invalid(
    "database",
    {},
    "a pg client, or a function (sql, values) that resolves to the rows as objects",
  );
}

function tableName(options: MarksOptions): string {
  checkOptions(options, ["table"]);
  const { table = "ticketing_marks" } = options;
  // The name becomes part of the SQL.
  if (typeof table === "string" && /^[A-Za-z_]\w{0,62}(\.[A-Za-z_]\w{0,62})?$/.test(table)) return table;
  throw invalid("table", table, "an unquoted name or schema.name");
}
