/** Fencing on PostgreSQL, with the same `ticketing_marks` table and row locks as the other libraries. */

import { checkDuration, checkKeys, checkOptions, checkToken, invalid } from "./core/checks.js";
import { quote } from "./core/errors.js";
import { jsonFields } from "./core/json.js";

const IDLE_TIMEOUT_MS_MAX = 86_400_000;
export const TRANSACTION_ID = "SELECT txid_current()::text AS value";

/** Runs a statement and returns the `value` of its first row. Numbers travel as text, because drivers convert a bigint differently. */
type Read = (sql: string) => Promise<string | undefined>;
type Rows = readonly unknown[] | { readonly rows: readonly unknown[] };

/**
 * Runs one statement in the caller's transaction, and resolves to its rows as objects, or to `{ rows }`.
 * The statement has no placeholders, because drivers spell them differently, so `values` is empty.
 */
export type QueryFunction = (sql: string, values: string[]) => PromiseLike<Rows>;

/** A `pg` client or a TypeORM entity manager, a Knex transaction, a Drizzle transaction, or a function. */
export type Database =
  | QueryFunction
  | { query(sql: string, values: string[]): PromiseLike<Rows> }
  | { raw(sql: string): PromiseLike<unknown> }
  | { execute(sql: string): PromiseLike<unknown> };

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

export interface FenceOptions extends MarksOptions {
  /**
   * Makes PostgreSQL close the connection if this transaction sends nothing for so long: 1 to 86,400,000.
   * Without it, a holder that freezes in its transaction blocks later holders for as long as its connection lives.
   */
  readonly idleTimeoutMs?: number | undefined;
}

interface CheckedOptions extends FenceOptions {
  readonly table: string;
}

/** A later holder has already written. Roll back, and lock again to retry. */
export class StaleTokenError extends Error {
  override readonly name = "StaleTokenError";
  /** 503, as for a lost lease. */
  declare httpStatus: number;

  constructor(
    readonly key: string,
    readonly token: bigint,
    /** The highest token that has written. */
    readonly mark: bigint,
  ) {
    super(`token ${token} for ${quote(key)} is stale: token ${mark} has already written; roll back`);
  }

  /** The fields and the message. The tokens become decimal strings. */
  toJSON(): Record<string, unknown> {
    return { ...jsonFields(this), message: this.message };
  }
}

// On the prototype, so that the error's JSON has only its own fields.
StaleTokenError.prototype.httpStatus = 503;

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
  checkOptions(options, ["table"]);
  return `CREATE TABLE IF NOT EXISTS ${tableName(options)} (key text COLLATE "C" PRIMARY KEY, token bigint NOT NULL)`;
}

/**
 * Checks a ticket's fencing token against the mark of each of its keys, and raises the marks to it.
 * Call this first in the transaction that it protects. Other writers then wait until that transaction ends.
 * A reader's ticket leaves the marks as they are, so that it does not reject other readers.
 * For a permit, it checks the mark of the slot. It needs PostgreSQL 11 or later, and driver errors pass through.
 *
 * @throws StaleTokenError A later holder has written. Roll back.
 * @throws NoTransactionError `database` is a pool, or has no open transaction. Roll back.
 */
export async function advanceMarks(
  database: Database,
  ticket: Fenced,
  options: FenceOptions = {},
): Promise<void> {
  await fence(database, ticket, checkFenceOptions(options));
}

export function checkFenceOptions(options: FenceOptions): CheckedOptions {
  checkOptions(options, ["table", "idleTimeoutMs"]);
  const table = tableName(options);
  const { idleTimeoutMs } = options;
  if (idleTimeoutMs !== undefined) checkDuration("idleTimeoutMs", idleTimeoutMs, 1, IDLE_TIMEOUT_MS_MAX);
  return { table, idleTimeoutMs };
}

/** Advances the marks, and returns the transaction's id. */
export async function fence(
  database: Database,
  ticket: Fenced,
  { table, idleTimeoutMs }: CheckedOptions,
): ReturnType<Read> {
  const token = checkToken(ticket?.token);
  const keys = markKeys(ticket);
  const read = reader(database);

  // A query function hides its connection, so only the server can say whether two statements share a transaction.
  const transaction = await read(TRANSACTION_ID);
  if (idleTimeoutMs !== undefined) {
    await read(
      `SELECT set_config('idle_in_transaction_session_timeout', '${Math.ceil(idleTimeoutMs)}', true) AS value`,
    );
  }
  if (transaction !== (await read(TRANSACTION_ID))) throw new NoTransactionError();

  for (const key of keys) {
    const text = literal(key);
    const mark = await (ticket.shared ? lockMark(read, table, text) : raiseMark(read, table, text, token));
    if (mark === undefined) throw unreadable();
    if (BigInt(mark) > token) throw new StaleTokenError(key, token, BigInt(mark));
  }
  return transaction;
}

/**
 * Returns `text` as an SQL expression. Every ASCII character that PostgreSQL or a driver could take for syntax becomes
 * a hexadecimal escape. An `E` string reads those the same way under every server setting.
 */
function literal(text: string): string {
  const hex = (character: string) => `\\x${character.charCodeAt(0).toString(16).padStart(2, "0")}`;
  return `E'${text.replace(/[^\w ./\u0080-\uffff-]/g, hex)}'::text`;
}

/** A key that nobody has written may have no row to lock, so its readers and writers meet at an advisory lock. */
function lockUnwritten(lock: string, table: string, keySql: string): string {
  return `SELECT count(${lock}(hashtextextended(${keySql}, 1)))::text AS value
    WHERE NOT EXISTS (SELECT FROM ${table} WHERE key = ${keySql} AND token > 0)`;
}

function raiseMark(read: Read, table: string, keySql: string, token: bigint): ReturnType<Read> {
  return read(
    `INSERT INTO ${table} AS mark (key, token)
      SELECT ${keySql}, ${token}::bigint FROM (${lockUnwritten("pg_advisory_xact_lock", table, keySql)}) AS readers
      ON CONFLICT (key) DO UPDATE SET token = GREATEST(mark.token, excluded.token) RETURNING token::text AS value`,
  );
}

async function lockMark(read: Read, table: string, keySql: string): ReturnType<Read> {
  await read(lockUnwritten("pg_advisory_xact_lock_shared", table, keySql));
  // The row stops writers that take no advisory lock. Only one reader inserts it, or the others would wait for that
  // one. At stricter isolation levels every reader inserts, which is how PostgreSQL detects an old snapshot.
  await read(
    `INSERT INTO ${table} (key, token) SELECT ${keySql}, 0 WHERE CASE
      WHEN EXISTS (SELECT FROM ${table} WHERE key = ${keySql}) THEN false
      WHEN current_setting('transaction_isolation') <> 'read committed' THEN true
      ELSE pg_try_advisory_xact_lock(hashtextextended(${keySql}, 2)) END
      ON CONFLICT (key) DO NOTHING RETURNING token::text AS value`,
  );
  return read(
    `SELECT COALESCE((SELECT token FROM ${table} WHERE key = ${keySql} FOR SHARE), 0)::text AS value`,
  );
}

/** All libraries lock the rows in UTF-8 byte order, so that overlapping key sets cannot deadlock. */
function markKeys({ keys, slot }: Fenced): string[] {
  return checkKeys(keys)
    .map((key) => (slot === undefined || slot === null ? key : `${key} ${slot}`))
    .sort((one, other) => Buffer.compare(Buffer.from(one), Buffer.from(other)));
}

function runner(database: Database): (sql: string) => PromiseLike<unknown> {
  const { query, raw, execute } = (database ?? {}) as Record<string, unknown>;
  // A Knex transaction is also a function, which starts a query on a table.
  if (typeof database === "function") {
    return typeof raw === "function" ? (sql) => raw.call(database, sql) : (sql) => database(sql, []);
  }
  if (typeof query === "function") return (sql) => query.call(database, sql, []);
  const method = raw ?? execute;
  if (typeof method === "function") return (sql) => method.call(database, sql);
  throw unreadable();
}

export function reader(database: Database): Read {
  const run = runner(database);
  return async (sql) => {
    const result = await run(sql);
    const rows: unknown = Array.isArray(result) ? result : (result as { rows?: unknown } | undefined)?.rows;
    if (!Array.isArray(rows)) throw unreadable();
    if (rows.length === 0) return undefined;
    const value: unknown = rows[0]?.value;
    if (typeof value !== "string") throw unreadable();
    return value;
  };
}

function unreadable(): Error {
  return invalid(
    "database",
    {},
    "a pg client, a transaction of Knex, Drizzle or TypeORM, or a function (sql, values) that resolves to the rows as objects",
  );
}

function tableName({ table = "ticketing_marks" }: MarksOptions): string {
  // The name becomes part of the SQL.
  if (typeof table === "string" && /^[A-Za-z_]\w{0,62}(\.[A-Za-z_]\w{0,62})?$/.test(table)) return table;
  throw invalid("table", table, "an unquoted name or schema.name");
}
