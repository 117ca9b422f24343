/**
 * What fencing needs on every database: the `ticketing_marks` table, the options, the errors, and a way to run a
 * statement through any driver. `pg-marks.ts` and `mysql-marks.ts` have the statements that advance the marks.
 */

import { checkDuration, checkKeys, checkOptions, checkSlots, invalid } from "../core/checks.js";
import { InvalidInputError, quote } from "../core/errors.js";
import { jsonFields, ownJson } from "../core/json.js";
import { DEFAULT_MS } from "../demand.js";

const IDLE_TIMEOUT_MS_MAX = 86_400_000;
const MYSQL_COLUMNS = "(`key` VARBINARY(255) PRIMARY KEY, token BIGINT NOT NULL) ENGINE=InnoDB";
const COLUMNS = {
  postgresql: '(key text COLLATE "C" PRIMARY KEY, token bigint NOT NULL)',
  mysql: MYSQL_COLUMNS,
  mariadb: MYSQL_COLUMNS,
};
/** How the drivers of MySQL and SQLite reject PostgreSQL's syntax. */
const FOREIGN_CODES = ["ER_PARSE_ERROR", "1064", "SQLITE_ERROR", "ERR_SQLITE_ERROR"];

/** Numbers travel as text, because drivers convert a bigint differently. */
interface Row {
  readonly value: string;
}

export type Run = (sql: string) => PromiseLike<unknown>;
/** Runs a statement that returns at least one row. */
export type Read = (sql: string) => Promise<readonly [Row, ...Row[]]>;
type Rows = readonly unknown[] | { readonly rows: readonly unknown[] };

/**
 * Runs one statement in the caller's transaction, and resolves to its rows as objects, or to `{ rows }`.
 * The statement has no placeholders, because drivers spell them differently, so `values` is empty.
 */
export type QueryFunction = (sql: string, values: string[]) => PromiseLike<Rows>;

/** A `pg` or `mysql2` connection, a TypeORM entity manager, a Knex transaction, a Drizzle transaction, or a function. */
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
  /** Required for a permit, because each of its slots has its own mark. */
  readonly slots?: readonly number[] | undefined;
  readonly shared?: boolean | undefined;
  /** The default idle limit. Default: 30,000. */
  readonly leaseMs?: number | undefined;
}

export interface MarksOptions {
  /** An unquoted name, optionally with a schema. Default: `ticketing_marks`. */
  readonly table?: string | undefined;
}

export interface SchemaOptions extends MarksOptions {
  /** Default: `postgresql`. */
  readonly dialect?: "postgresql" | "mysql" | "mariadb" | undefined;
}

export interface FenceOptions extends MarksOptions {
  /**
   * Makes the database close the connection if this transaction sends nothing for so long: 1 to 86,400,000.
   * This frees the key of a frozen holder. `Infinity` leaves the server's own limit as it is.
   * Default: the lease, or the server's own limit if that is shorter.
   * MySQL and MariaDB round it up to whole seconds, and only `fencedTransaction` sets a limit there.
   */
  readonly idleTimeoutMs?: number | undefined;
}

export interface CheckedOptions extends FenceOptions {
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
    super(
      `token ${token} for ${quote(key)} is stale: token ${mark} has already written; roll back. ` +
        "If new holders are refused too, the mark may come from another cluster, as in a copied database; " +
        "give each cluster its own marks table",
    );
    ownJson(this);
  }

  /** The fields and the message. The tokens become decimal strings. */
  toJSON(): Record<string, unknown> {
    return { ...jsonFields(this), message: this.message };
  }
}

// On the prototype, so that the error's JSON has only its own fields.
StaleTokenError.prototype.httpStatus = 503;

/** A MySQL transaction began reading before another holder committed. Roll back, and repeat the transaction. */
export class StaleSnapshotError extends Error {
  override readonly name = "StaleSnapshotError";
  readonly httpStatus: number = 503;

  constructor(readonly key: string) {
    super(
      `cannot fence ${quote(key)}: this transaction began reading before another holder committed, so it would read ` +
        "outdated rows; roll back, and advance the marks before the first read",
    );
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
export function marksSchema(options: SchemaOptions = {}): string {
  checkOptions(options, ["table", "dialect"]);
  const { dialect = "postgresql" } = options;
  if (!Object.hasOwn(COLUMNS, dialect)) throw invalid("dialect", dialect, "postgresql, mysql or mariadb");
  return `CREATE TABLE IF NOT EXISTS ${tableName(options)} ${COLUMNS[dialect]}`;
}

export function checkFenceOptions(options: FenceOptions): CheckedOptions {
  checkOptions(options, ["table", "idleTimeoutMs"]);
  const table = tableName(options);
  const { idleTimeoutMs } = options;
  if (idleTimeoutMs !== undefined && idleTimeoutMs !== Infinity)
    checkDuration("idleTimeoutMs", idleTimeoutMs, 1, IDLE_TIMEOUT_MS_MAX);
  return { table, idleTimeoutMs };
}

/** Returns the idle limit of a ticket's transaction, or `Infinity`. Unless it is chosen, a stricter one stays. */
export function idleLimit(ticket: Fenced, { idleTimeoutMs }: FenceOptions): { ms: number; chosen: boolean } {
  const ms = idleTimeoutMs ?? checkDuration("leaseMs", ticket.leaseMs ?? DEFAULT_MS, 1, IDLE_TIMEOUT_MS_MAX);
  return { ms: Math.ceil(ms), chosen: idleTimeoutMs !== undefined };
}

/** Returns the candidates for the server's code, because Drizzle, Sequelize and Prisma each wrap the driver's error. */
export function codesOf(error: unknown): unknown[] {
  const { code, cause, original, meta } = Object(error);
  return [code, cause?.code, original?.code, meta?.driverAdapterError?.cause?.originalCode];
}

/** Returns what to throw for the error of a first statement. */
export function refuseOtherDatabases(error: unknown): unknown {
  const foreign = codesOf(error).some((code) => FOREIGN_CODES.includes(code as string));
  return foreign ? Object.assign(unsupportedDatabase(), { cause: error }) : error;
}

/** All libraries lock the rows in UTF-8 byte order, so that overlapping key sets cannot deadlock. */
export function markKeys(ticket: Fenced): string[] {
  // A lone `slot` may be only the first of several.
  const slots = checkSlots({ slot: ticket.slot, slots: ticket.slots ?? [] });
  return checkKeys(ticket.keys)
    .flatMap((key) => (slots.length > 0 ? slots.map((slot) => `${key} ${slot}`) : key))
    .sort((one, other) => Buffer.compare(Buffer.from(one), Buffer.from(other)));
}

export function runner(database: Database, refusal = unreadable): Run {
  const { query, raw, execute } = (database ?? {}) as Record<string, unknown>;
  // A Knex transaction is also a function, which starts a query on a table.
  if (typeof database === "function") {
    return typeof raw === "function" ? (sql) => raw.call(database, sql) : (sql) => database(sql, []);
  }
  if (typeof query === "function") return (sql) => query.call(database, sql, []);
  const method = raw ?? execute;
  if (typeof method === "function") return (sql) => method.call(database, sql);
  throw refusal();
}

export function reader(run: Run): Read {
  return async (sql) => {
    const result = await run(sql);
    const rows: unknown = Array.isArray(result) ? result : (result as { rows?: unknown } | undefined)?.rows;
    if (!Array.isArray(rows) || typeof rows[0]?.value !== "string") throw unreadable();
    return rows as [Row, ...Row[]];
  };
}

export function unsupportedDatabase(): Error {
  return new InvalidInputError(
    "database",
    "(its kind or its driver is not supported)",
    "PostgreSQL through pg, Knex, Drizzle, TypeORM or a TransactionHook, " +
      "or MySQL or MariaDB through mysql2/promise, or through Knex, Drizzle or TypeORM with mysql2",
  );
}

export function unreadable(): Error {
  return invalid(
    "database",
    {},
    "a pg or mysql2 connection, a transaction of Knex, Drizzle or TypeORM, or a function (sql, values) that resolves to the rows as objects",
  );
}

function tableName({ table = "ticketing_marks" }: MarksOptions): string {
  // The name becomes part of the SQL.
  if (typeof table === "string" && /^[A-Za-z_]\w{0,62}(\.[A-Za-z_]\w{0,62})?$/.test(table)) return table;
  throw invalid("table", table, "an unquoted name or schema.name");
}
