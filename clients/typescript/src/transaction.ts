/** One fenced transaction inside one lock. It recognises the drivers by their shape, so the package depends on none. */

import type { Keys, TicketBroker } from "./broker.js";
import { checkFunction, checkOptions, invalid } from "./core/checks.js";
import { InvalidInputError, messageOf } from "./core/errors.js";
import { LOCK_OPTIONS, SEMAPHORE_OPTIONS } from "./demand.js";
import {
  checkFenceOptions,
  type Database,
  type FenceOptions,
  fence,
  reader,
  TRANSACTION_ID,
} from "./fencing.js";
import type { LockOptions, SemaphoreOptions } from "./options.js";
import { keepProcessAlive, letProcessExit } from "./runtime/alarms.js";
import type { Ticket } from "./ticket.js";

/** A `pg` pool or client, a Knex instance, a Drizzle database, or a TypeORM data source. */
export type TransactionSource =
  | { connect(): unknown; query(sql: string): PromiseLike<unknown> }
  | { transaction(...parameters: never): unknown };

/** What the work of `fencedTransaction` writes with: a `pg` client, or the ORM's own transaction object. */
export type TransactionOf<Source> = Source extends { manager: infer Manager }
  ? Manager
  : Source extends { transaction(run: (transaction: infer Transaction) => never): unknown }
    ? Transaction
    : Source extends { totalCount: number; connect: { (): Promise<infer Client>; (callback: never): void } }
      ? Client
      : Source;

/** The options of `lock`, or with `limit` those of `semaphore`. The `signal` also prevents the commit. */
export type TransactionOptions = (LockOptions | SemaphoreOptions) & FenceOptions;

type Body = (transaction: Database) => Promise<unknown>;
type TransactionWork<Source, T> = (transaction: TransactionOf<Source>, ticket: Ticket) => T | PromiseLike<T>;

interface PgClient {
  query(sql: string): Promise<{ rows: unknown[] }>;
  on(event: "error", listener: () => void): unknown;
  off(event: "error", listener: () => void): unknown;
  release(destroy: boolean): void;
}

/** The members by which the drivers differ. */
interface Driver {
  transaction?(body: Body): PromiseLike<unknown>;
  connect?(): Promise<PgClient>;
  /** A `pg` pool. */
  readonly totalCount?: number;
  /** A Knex transaction. */
  readonly isTransaction?: boolean;
  /** A transaction of Knex or Drizzle. */
  readonly rollback?: unknown;
  /** What a Drizzle database sends its statements to. */
  readonly $client?: Driver;
  /** The connection of a Drizzle transaction. */
  readonly session?: { readonly client?: PgClient };
  /** A TypeORM entity manager. */
  readonly queryRunner?: QueryRunner;
}

interface QueryRunner {
  readonly isTransactionActive: boolean;
  commitTransaction(): Promise<void>;
}

type Transact = (body: Body, ticket: Ticket) => PromiseLike<unknown>;

const OPTIONS = [...new Set([...LOCK_OPTIONS, ...SEMAPHORE_OPTIONS]), "table", "idleTimeoutMs"];
const TRANSACTION_START = "SELECT transaction_timestamp()::text AS value";

/** The single connections of running calls. Two calls on one of them would share a transaction. */
const inUse = new WeakSet<object>();

/**
 * Takes a lock, begins a transaction, advances the marks, runs `work`, commits and releases the lock.
 *
 * It resolves to the result of `work` if the database committed, and otherwise rejects. Only a connection that breaks
 * during the commit leaves the outcome unknown; the error is then the driver's. It never repeats `work`, and does not
 * wait for the reply to the release. `work` must not commit or roll back itself.
 *
 * If `options.signal` aborts before the commit, the transaction rolls back when `work` ends. A single `pg` client serves
 * one call at a time. It needs PostgreSQL 11 or later.
 *
 * @throws LeaseLostError The lease was lost before the commit.
 * @throws StaleTokenError A later holder has written, so `work` did not run.
 * @throws InvalidInputError `database` is already in a transaction, whose commit would come after the release.
 */
export function fencedTransaction<Source extends TransactionSource, T>(
  broker: TicketBroker,
  keys: Keys,
  database: Source,
  work: TransactionWork<Source, T>,
): Promise<T>;
export function fencedTransaction<Source extends TransactionSource, T>(
  broker: TicketBroker,
  keys: Keys,
  database: Source,
  options: TransactionOptions,
  work: TransactionWork<Source, T>,
): Promise<T>;
export async function fencedTransaction<Source extends TransactionSource, T>(
  broker: TicketBroker,
  keys: Keys,
  database: Source,
  fourth: TransactionOptions | TransactionWork<Source, T>,
  fifth?: TransactionWork<Source, T>,
): Promise<T> {
  const [options, work]: [TransactionOptions, TransactionWork<Source, T>] =
    typeof fourth === "function" ? [{}, fourth] : [fourth, fifth as TransactionWork<Source, T>];
  checkFunction("work", work);
  checkOptions(options, OPTIONS);
  const { table, idleTimeoutMs, ...lockOptions } = options;
  const marks = checkFenceOptions({ table, idleTimeoutMs });
  const driver = Object(database) as Driver;
  const transact = transactor(driver);
  const free = await claim(driver);
  let ticket: Ticket | undefined;
  keepProcessAlive();
  try {
    const held = await ("limit" in lockOptions
      ? broker.semaphore(keys as string, lockOptions)
      : broker.lock(keys, lockOptions));
    ticket = held;
    const check = () => {
      if (held.lost) throw held.signal.reason;
      if (!held.held) throw invalid("ticket", held.key, "a ticket that the work does not release");
      options.signal?.throwIfAborted();
    };
    // PostgreSQL only warns about a second BEGIN, so a transaction that began during the wait would share the commit.
    await requireIdle(driver);
    return await commit(transact, held, async (transaction) => {
      check();
      const id = await fence(transaction, held, marks);
      check();
      const result = await work(transaction as TransactionOf<Source>, held);
      // This fails if the work has caught an SQL error. PostgreSQL would answer the commit with a silent rollback.
      if ((await reader(transaction)(TRANSACTION_ID)) !== id) {
        throw new InvalidInputError(
          "work",
          "(it ended the transaction)",
          "a function that neither commits nor rolls back",
        );
      }
      check();
      return result;
    });
  } finally {
    // The broker logs a failed release, which changes nothing about the transaction.
    await ticket?.release({ confirm: false }).catch(() => {});
    free();
    letProcessExit();
  }
}

/** Runs `body` in a transaction. Its error precedes the driver's, because an ORM may replace or swallow it. */
async function commit<T>(
  transact: Transact,
  ticket: Ticket,
  body: (transaction: Database) => Promise<T>,
): Promise<T> {
  let running: Promise<T> | undefined;
  try {
    await transact((transaction) => {
      running = body(transaction);
      return running;
    }, ticket);
  } finally {
    await running;
  }
  if (!running) throw unknownDatabase();
  return running;
}

function transactor(driver: Driver): Transact {
  if (typeof driver.transaction === "function")
    return (body, ticket) => inOrmTransaction(driver as Required<Driver>, body, ticket);
  if (typeof driver.connect === "function")
    return (body) => inPgTransaction(driver as Required<Driver>, body);
  throw unknownDatabase();
}

async function inOrmTransaction(orm: Required<Driver>, body: Body, ticket: Ticket): Promise<void> {
  let errors: ConnectionErrors | undefined;
  let restore: (() => void) | undefined;
  try {
    await orm.transaction((transaction) => {
      // Knex and TypeORM listen on their connections themselves, but Drizzle does not.
      const client = (transaction as Driver).session?.client;
      if (typeof client?.on === "function") errors = new ConnectionErrors(client);
      const { queryRunner } = transaction as Driver;
      if (queryRunner) restore = excuseSubscribers(queryRunner, ticket);
      return body(transaction);
    });
  } finally {
    errors?.stop();
    restore?.();
  }
}

/**
 * TypeORM throws the error of an `afterTransactionCommit` subscriber, which a caller would take for a failed commit.
 * Only the runner's state right after that error tells them apart. Returns the function that restores the runner.
 */
function excuseSubscribers(runner: QueryRunner, ticket: Ticket): () => void {
  const { commitTransaction } = runner;
  runner.commitTransaction = async () => {
    const wasActive = runner.isTransactionActive;
    try {
      await commitTransaction.call(runner);
    } catch (error) {
      if (!wasActive || runner.isTransactionActive) throw error;
      ticket.warn(`the fenced transaction is committed, but a subscriber failed: ${messageOf(error)}`);
    }
  };
  return () => {
    runner.commitTransaction = commitTransaction;
  };
}

async function inPgTransaction(driver: Required<Driver>, body: Body): Promise<void> {
  const pooled = isPool(driver);
  const client = pooled ? await driver.connect() : (driver as unknown as PgClient);
  const errors = new ConnectionErrors(client);
  try {
    await client.query("BEGIN");
    await body(client);
    await client.query("COMMIT");
  } catch (error) {
    await client.query("ROLLBACK").catch(errors.note);
    throw error;
  } finally {
    if (pooled) client.release(errors.broken);
    errors.stop();
  }
}

/** Without a listener, pg ends the process when the idle timeout closes a connection. The next statement fails anyway. */
class ConnectionErrors {
  broken = false;
  readonly note = (): void => {
    this.broken = true;
  };

  constructor(private readonly client: PgClient) {
    client.on("error", this.note);
  }

  /** A broken connection keeps its listener, because it can report further errors while it closes. */
  stop(): void {
    if (!this.broken) this.client.off("error", this.note);
  }
}

function isPool(driver: Driver): boolean {
  return typeof driver.totalCount === "number";
}

/** Refuses a database that is in a transaction, and returns the function that ends this call's use of it. */
async function claim(driver: Driver): Promise<() => void> {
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
async function requireIdle(driver: Driver): Promise<void> {
  if (driver.isTransaction || driver.rollback || driver.queryRunner?.isTransactionActive)
    throw inTransaction();
  const single = singleConnection(driver);
  if (!single) return;
  const read = reader(single as Database);
  const began = await read(TRANSACTION_START);
  if (began === (await read(TRANSACTION_START))) throw inTransaction();
}

function singleConnection(driver: Driver): Driver | undefined {
  const source = driver.transaction ? driver.$client : driver;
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

function unknownDatabase(): Error {
  return invalid(
    "database",
    {},
    "a pg pool or client, a Knex instance, a Drizzle database or a TypeORM data source",
  );
}
