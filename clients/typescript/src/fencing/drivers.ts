/** How each driver runs a transaction. They are recognised by their shape, so the package depends on none. */

import { InvalidInputError, messageOf } from "../core/errors.js";
import { ConnectionErrors } from "./connection.js";
import { isMySql, mysqlConnectionOf } from "./dialect.js";
import type { Guard, Holder } from "./guard.js";
import { Loan } from "./loan.js";
import { type Database, type Run, reader, runner, unsupportedDatabase } from "./marks.js";
import { MySqlGuard } from "./mysql-guard.js";
import { isMySql2, mysqlConnection, sender, showsIdle } from "./mysql2.js";
import { isIdle, type PgClient } from "./pg.js";
import { PgGuard } from "./pg-guard.js";
import { isPostgresJs, type PostgresJs, refuseOldPostgresJs } from "./postgres-js.js";

interface OpenTransaction {
  /** What the work writes with. */
  readonly transaction: unknown;
  /** Sends the block's own statements, also after the loan has ended. */
  readonly run: Run;
  /** The block ends it when the work ends. */
  readonly loan: Loan;
  readonly guard: PgGuard | MySqlGuard | undefined;
}

export type Body<T = unknown> = (open: OpenTransaction) => Promise<T>;
export type Transact = (body: Body, holder: Holder) => Promise<void>;

/** The members by which the drivers and their transactions differ. */
export interface Driver {
  transaction?(run: (transaction: Driver) => Promise<unknown>): PromiseLike<unknown>;
  connect?(): Promise<PgClient>;
  /** A `mysql2` pool. */
  getConnection?(): Promise<MySqlClient>;
  /** A `mysql2` pool or connection with callbacks. */
  readonly promise?: unknown;
  /** A `pg` pool. */
  readonly totalCount?: number;
  /** A Knex transaction. */
  readonly isTransaction?: boolean;
  /** A transaction of Knex or Drizzle. */
  readonly rollback?: unknown;
  /** What a Drizzle database sends its statements to. */
  readonly $client?: Driver;
  /** The pool of a Drizzle database, or the connection of its transaction. */
  readonly session?: { client?: PgClient | PostgresJs };
  /** The number of savepoints around a Drizzle transaction. */
  readonly nestedIndex?: number;
  /** A TypeORM entity manager. */
  readonly queryRunner?: QueryRunner;
}

interface MySqlClient {
  query(sql: string): Promise<never>;
  beginTransaction(): Promise<void>;
  commit(): Promise<void>;
  release(): void;
  destroy(): void;
}

interface KnexTransaction {
  readonly client: { acquireConnection(): Promise<PgClient> };
  readonly parentTransaction?: unknown;
  readonly executionPromise: Promise<unknown>;
  isCompleted(): boolean;
  commit(value: unknown): unknown;
  rollback(error: unknown): unknown;
}

interface DataSource {
  readonly manager?: Driver;
  readonly subscribers: readonly { afterTransactionStart?: unknown }[];
}

interface QueryRunner {
  readonly dataSource?: DataSource;
  /** The data source, before TypeORM 1. */
  readonly connection?: DataSource;
  readonly isTransactionActive: boolean;
  readonly transactionDepth: number;
  readonly databaseConnection?: PgClient;
  commitTransaction(): Promise<void>;
  rollbackTransaction(): Promise<void>;
  release(): Promise<void>;
}

const TRANSACTION_START = "SELECT transaction_timestamp()::text AS value";

/** The single connections of running calls. Two calls on one of them would share a transaction. */
const inUse = new WeakSet<object>();

export function transactor(driver: Driver): Transact {
  refuseOldPostgresJs(driver);
  const mysql = isMySql(driver);
  if (typeof driver.transaction === "function")
    return (body, holder) => inOrmTransaction(driver as Required<Driver>, mysql, body, holder);
  if (mysql && driver.promise) {
    throw new InvalidInputError(
      "database",
      "(mysql2 with callbacks)",
      "mysql2/promise",
      "pass database.promise()",
    );
  }
  if (mysql && !isMySql2(driver)) throw unsupportedDatabase();
  if (mysql) return (body, holder) => inMySqlTransaction(driver, body, holder);
  if (typeof driver.connect === "function")
    return (body, holder) => inPgTransaction(driver as Required<Driver>, body, holder);
  throw unsupportedDatabase();
}

async function inPgTransaction(driver: Required<Driver>, body: Body, holder: Holder): Promise<void> {
  const pooled = isPool(driver);
  const client = pooled ? await driver.connect() : (driver as unknown as PgClient);
  const errors = new ConnectionErrors(client);
  const guard = PgGuard.attach(client, { ...holder, exclusive: pooled });
  const loan = new Loan();
  try {
    // Pgpool-II does not see a BEGIN inside a script, so the marks cannot share this round trip.
    await client.query("BEGIN");
    const transaction = pooled ? loan.connection(client) : client;
    await body({ transaction, run: runner(client), loan, guard }).finally(() => guard?.endWork());
    await client.query("COMMIT");
  } catch (error) {
    await client.query("ROLLBACK").catch(errors.note);
    throw error;
  } finally {
    await guard?.finish();
    if (pooled) client.release(errors.first !== undefined);
    else if (errors.first && !guard) client.end?.()?.catch(errors.note);
    errors.stop();
  }
}

async function inMySqlTransaction(driver: Driver, body: Body, holder: Holder): Promise<void> {
  const client = (await driver.getConnection?.()) ?? (driver as MySqlClient);
  let guard: MySqlGuard | undefined;
  try {
    await client.beginTransaction();
    guard = await guardMySql(client as Driver, holder);
    const loan = new Loan();
    const transaction = driver.getConnection ? loan.connection(client) : client;
    await body({ transaction, run: runner(client), loan, guard });
    await guard.endWork();
    await client.commit();
  } finally {
    if (guard) await guard.finish();
    else client.destroy();
    if (driver.getConnection) client.release();
  }
}

async function guardMySql(transaction: Driver, holder: Holder): Promise<MySqlGuard> {
  const connection = await mysqlConnectionOf(transaction);
  if (!connection) throw unsupportedDatabase();
  const source = dataSourceOf(transaction);
  return new MySqlGuard(
    connection,
    holder,
    source?.subscribers.some((one) => one.afterTransactionStart),
  );
}

async function inOrmTransaction(
  orm: Required<Driver>,
  mysql: boolean,
  body: Body,
  holder: Holder,
): Promise<void> {
  let guard: OpenTransaction["guard"];
  let errors: ConnectionErrors | undefined;
  let restore: (() => void) | undefined;
  try {
    await ormTransaction(orm, async (transaction) => {
      // After a failed BEGIN, Knex gives the connection back and still calls this. Its promise has the error.
      const knex = transaction as Partial<KnexTransaction>;
      if (knex.isCompleted?.()) await knex.executionPromise;
      requireGuardable(transaction);
      const client = mysql ? undefined : await connectionOf(transaction);
      // Knex and TypeORM listen on their connections themselves, but Drizzle does not.
      if (typeof client?.on === "function") errors = new ConnectionErrors(client);
      guard = mysql
        ? await guardMySql(transaction, holder)
        : PgGuard.attach(client, { ...holder, exclusive: isExclusive(orm, transaction) });
      if (guard && transaction.isTransaction) guardKnex(transaction as KnexTransaction, guard);
      if (transaction.queryRunner) restore = guardTypeOrm(transaction.queryRunner, guard, holder);
      const run =
        (guard ? undefined : drizzleRunner(transaction)) ??
        runner(transaction as Database, unsupportedDatabase);
      const loan = new Loan();
      const lent = lend(orm, transaction, loan, guard);
      return body({ transaction: lent, run, loan, guard }).finally(() => guard?.endWork());
    });
    guard?.requireCommitted();
  } catch (error) {
    throw guard?.refusal ?? error;
  } finally {
    await guard?.finishOrm();
    errors?.stop();
    restore?.();
  }
}

/** Refuses a driver on which a statement of the work could run outside the transaction. */
function requireGuardable(transaction: Driver): void {
  refuseOldPostgresJs(transaction);
  refuseOldPostgresJs(Object.hasOwn(transaction, "tx") ? Object(transaction).tx : undefined);
  const client = transaction.session?.client;
  if (typeof transaction.nestedIndex !== "number" || isPostgresJs(client) || client?.query) return;
  throw new InvalidInputError(
    "database",
    "(Drizzle on a driver whose statements the block cannot watch)",
    "Drizzle on pg, postgres.js 4, PGlite or mysql2",
    "change the driver, or on PostgreSQL pass a TransactionHook",
  );
}

/** Sends statements past Drizzle, whose connection `lend` replaces. A cursor guard still needs it after the work. */
function drizzleRunner({ session }: Driver): Run | undefined {
  const client = session?.client;
  if (isPostgresJs(client)) return (sql) => client.unsafe(sql);
  return client && ((sql) => client.query(sql));
}

/** Knex and TypeORM refuse the statements of a finished transaction themselves. Drizzle does not, and a hook's ORM may not. */
function lend(orm: Driver, transaction: Driver, loan: Loan, guard: Guard | undefined): unknown {
  const { session } = transaction;
  if (session?.client && orm.session && session.client !== orm.session.client) {
    // Drizzle ends the transaction through this connection too, and follows a failed commit with a rollback.
    const late = (sql: string, send: () => unknown) => {
      if (!/^(?:commit|rollback)$/.test(sql)) return undefined;
      return guard?.detached ? Promise.resolve(Object.assign([{}], { rows: [] })) : send();
    };
    const { client } = session;
    session.client = isPostgresJs(client) ? loan.postgresJs(client) : loan.connection(client, late);
  }
  if (!Object.hasOwn(transaction, "tx")) return transaction;
  const { tx, query } = transaction as { tx: unknown; query: unknown };
  return { ...transaction, tx: loan.object(tx), query: loan.object(query) };
}

/** If a connection breaks during BEGIN, Drizzle lets its error end the process, and never gives it back to the pool. */
async function ormTransaction(
  orm: Required<Driver>,
  run: (transaction: Driver) => Promise<unknown>,
): Promise<unknown> {
  if (!isDrizzleOnPool(orm)) return orm.transaction(run);
  const { session, $client: pool } = orm;
  const own = session.client as PgClient;
  let beginning: { release: PgClient["release"]; errors: ConnectionErrors } | undefined;
  const connect = async () => {
    const client = await (pool as Required<Driver>).connect();
    beginning = { release: client.release.bind(client), errors: new ConnectionErrors(client) };
    return client;
  };
  let ended: PromiseLike<unknown>;
  // Drizzle asks for the connection before it first awaits, so no other call sees this pool.
  session.client = Object.create(pool, { connect: { value: connect } });
  try {
    ended = orm.transaction((transaction) => {
      beginning?.errors.stop();
      beginning = undefined;
      return run(transaction);
    });
  } finally {
    session.client = own;
  }
  try {
    return await ended;
  } finally {
    try {
      beginning?.release(true);
    } catch {
      // A version of Drizzle without this fault has released it already.
    }
  }
}

/** Returns the connection that an ORM's transaction owns. A hook may pass a savepoint, which owns none. */
async function connectionOf(transaction: Driver): Promise<PgClient | undefined> {
  const { queryRunner, session, nestedIndex, isTransaction } = transaction;
  if (queryRunner) return queryRunner.transactionDepth > 1 ? undefined : queryRunner.databaseConnection;
  if (!isTransaction) return nestedIndex || isPostgresJs(session?.client) ? undefined : session?.client;
  const knex = transaction as Partial<KnexTransaction>;
  return knex.parentTransaction ? undefined : knex.client?.acquireConnection?.();
}

/** Knex gives the connection back after either of these methods, even if the statement fails. */
function guardKnex(transaction: KnexTransaction, guard: Guard): void {
  const { commit, rollback } = transaction;
  transaction.commit = (value) => {
    guard.refuseEarlyCommit();
    return commit(value);
  };
  transaction.rollback = (error) => guard.endWork().then(() => rollback(error));
}

/** Keeps TypeORM's subscribers from falsifying the result. Returns the function that restores the runner. */
function guardTypeOrm(runner: QueryRunner, guard: Guard | undefined, holder: Holder): () => void {
  const { commitTransaction, rollbackTransaction, release } = runner;
  // TypeORM throws the error of an `afterTransactionCommit` subscriber, which a caller would take for a failed commit.
  runner.commitTransaction = async () => {
    guard?.expectEnd("commit");
    const wasActive = runner.isTransactionActive;
    try {
      await commitTransaction.call(runner);
    } catch (error) {
      if (!wasActive || runner.isTransactionActive) throw error;
      holder.warn(`the fenced transaction is committed, but a subscriber failed: ${messageOf(error)}`);
    }
  };
  runner.rollbackTransaction = () => {
    guard?.expectEnd("rollback");
    return rollbackTransaction.call(runner);
  };
  // If a `beforeTransactionRollback` subscriber fails, TypeORM gives the connection back without a rollback.
  runner.release = async () => {
    await guard?.finish();
    await release.call(runner);
  };
  return () => Object.assign(runner, { commitTransaction, rollbackTransaction, release });
}

function isPool(driver: Driver): boolean {
  return typeof driver.totalCount === "number";
}

/** Refuses a database that is in a transaction, and returns the function that ends this call's use of it. */
export async function claim(driver: Driver): Promise<() => void> {
  const single = singleConnection(driver);
  if (single && inUse.has(single)) throw inTransaction();
  if (single) inUse.add(single);
  const free = () => single && inUse.delete(single);
  await requireIdle(driver).catch((error) => {
    free();
    throw error;
  });
  return free;
}

/** A pool costs no statement, so the callers that a rush refuses do not reach the database. */
export async function requireIdle(driver: Driver): Promise<void> {
  if (
    driver.isTransaction ||
    (driver.rollback && !isMySql2(driver)) ||
    driver.queryRunner?.isTransactionActive
  )
    throw inTransaction();
  const single = singleConnection(driver);
  if (!single || isIdle(single)) return;
  const mysql = mysqlConnection(single);
  if (mysql) {
    if (!showsIdle(await sender(mysql)("DO 0"))) throw inTransaction();
    return;
  }
  const read = reader(runner(single as Database));
  const [began] = await read(TRANSACTION_START);
  if (began.value === (await read(TRANSACTION_START))[0].value) throw inTransaction();
}

/**
 * Whether an ORM's transaction is known to have its connection to itself. A wrapper may hide a shared one. Knex hands
 * it on if the ROLLBACK takes 5 s, and refuses the block's late statements itself.
 */
function isExclusive(orm: Driver, transaction: Driver): boolean {
  const source = dataSourceOf(transaction);
  if (!source) return isDrizzleOnPool(orm);
  // Some test harnesses pin the manager to one runner.
  return [source, source.manager].includes(orm) && !source.manager?.queryRunner;
}

function dataSourceOf({ queryRunner }: Driver): DataSource | undefined {
  return queryRunner?.dataSource ?? queryRunner?.connection;
}

function isDrizzleOnPool({ session, $client }: Driver): boolean {
  return !!$client && session?.client === $client && isPool($client);
}

function singleConnection(driver: Driver): Driver | undefined {
  const source = driver.transaction ? driver.$client : driver;
  if (isMySql2(source)) return mysqlConnection(source) as Driver | undefined;
  return typeof source?.connect === "function" && !isPool(source) ? source : undefined;
}

function inTransaction(): Error {
  return new InvalidInputError(
    "database",
    "(already in a transaction, whose commit would come after the release)",
    "a pool or an idle connection",
    "in a transaction of your own, use advanceMarks",
  );
}
