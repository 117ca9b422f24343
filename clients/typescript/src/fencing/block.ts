/** One fenced transaction inside one lock. */

import type { Keys, TicketBroker } from "../broker.js";
import { checkFunction, checkOptions, invalid } from "../core/checks.js";
import { LOCK_OPTIONS, SEMAPHORE_OPTIONS } from "../demand.js";
import type { LockOptions, SemaphoreOptions } from "../options.js";
import { keepProcessAlive, letProcessExit } from "../runtime/alarms.js";
import type { Ticket } from "../ticket.js";
import { type Body, claim, type Driver, requireIdle, type Transact, transactor } from "./drivers.js";
import { endedByWork, type Holder } from "./guard.js";
import {
  type CheckedOptions,
  checkFenceOptions,
  type FenceOptions,
  prepareFence,
  type QueryFunction,
  type Read,
  transactionId,
  unsupportedDatabase,
} from "./marks.js";
import { MySqlGuard } from "./mysql-guard.js";
import type { PgGuard } from "./pg-guard.js";

/** Lets `fencedTransaction` use any other ORM on PostgreSQL, such as Prisma, Sequelize or Kysely. */
export interface TransactionHook<Transaction> {
  /**
   * Begins a transaction and calls `run` once. It commits if `run` resolves, and rolls back if `run` rejects.
   * The result must settle after the transaction has ended, and reject unless it committed.
   *
   * The work gets the argument of `run`. Its `tx` is the ORM's transaction, and its `query` runs SQL in that transaction.
   */
  transaction(
    run: (handle: { tx: Transaction; query: QueryFunction }) => Promise<unknown>,
  ): PromiseLike<unknown>;
}

/** A pool or connection of `pg` or `mysql2/promise`, a Knex instance, a Drizzle database, a TypeORM data source, or a `TransactionHook`. */
export type TransactionSource =
  | { connect(): unknown; query(sql: string): PromiseLike<unknown> }
  | { transaction(...parameters: never): unknown };

/** What the work of `fencedTransaction` writes with: a connection, or the ORM's own transaction object. */
export type TransactionOf<Source> = Source extends { manager: infer Manager }
  ? Manager
  : Source extends { transaction(run: (transaction: infer Transaction) => never): unknown }
    ? Transaction
    : Source extends { totalCount: number; connect: { (): Promise<infer Client>; (callback: never): void } }
      ? Client
      : Source extends { escapeId: unknown; getConnection(): Promise<infer Connection> }
        ? Connection
        : Source;

/** The options of `lock`, or with `limit` those of `semaphore`. The `signal` also prevents the commit. */
export type TransactionOptions = (LockOptions | SemaphoreOptions) & FenceOptions;

type TransactionWork<Source, T> = (transaction: TransactionOf<Source>, ticket: Ticket) => T | PromiseLike<T>;

const OPTIONS = [...new Set([...LOCK_OPTIONS, ...SEMAPHORE_OPTIONS]), "table", "idleTimeoutMs"];

/**
 * Takes a lock, begins a transaction, advances the marks, runs `work`, commits and releases the lock.
 *
 * It resolves to the result of `work` if the database committed, and otherwise rejects. Only a connection that breaks
 * during the commit leaves the outcome unknown; the error is then the driver's. It never repeats `work`, and does not
 * wait for the reply to the release. `work` must not commit or roll back itself. With `pg` and `mysql2`, the call refuses
 * such a commit, and every statement after such a rollback. Behind a `TransactionHook`, it can only report them.
 *
 * `work` must await all its statements, because a later write is neither fenced nor rolled back. `Promise.all` leaves
 * its other branches running when one fails.
 *
 * If `options.signal` aborts before the commit, the transaction rolls back when `work` ends. A single connection serves
 * one call at a time. It needs PostgreSQL 11 or later, MySQL or MariaDB.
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
    return await commit(
      transact,
      { check, warn: (message) => held.warn(message) },
      async ({ transaction, read, guard }) => {
        check();
        const requireIntact = await (guard instanceof MySqlGuard
          ? guard.fence(held, marks)
          : fencePostgreSql(read, guard, held, marks));
        check();
        const result = await work(transaction as TransactionOf<Source>, held);
        await requireIntact();
        check();
        return result;
      },
    );
  } finally {
    // The broker logs a failed release, which changes nothing about the transaction.
    await ticket?.release({ confirm: false }).catch(() => {});
    free();
    letProcessExit();
  }
}

/**
 * Advances the marks. The returned function fails if the work has ended the transaction, or caught an SQL error, after
 * which a commit silently rolls back.
 */
async function fencePostgreSql(
  read: Read,
  guard: PgGuard | undefined,
  ticket: Ticket,
  marks: CheckedOptions,
): Promise<() => Promise<void>> {
  const fence = prepareFence(ticket, marks, { onlyTicket: true });
  // A hook or a stub may pass on only the column `value`.
  const id = (await fence(read)) ?? (await transactionId(read));
  return async () => {
    guard?.requireConnected();
    if (guard?.intact || (await transactionId(read)) === id) return;
    const [{ value }] = await read(`SELECT COALESCE(txid_status(${BigInt(id)}), '') AS value`);
    throw endedByWork(value === "committed");
  };
}

/** Runs `body` in a transaction. Its error precedes the driver's, because an ORM may replace or swallow it. */
async function commit<T>(transact: Transact, holder: Holder, body: Body<T>): Promise<T> {
  let running: Promise<T> | undefined;
  try {
    await transact((open) => {
      running = body(open);
      return running;
    }, holder);
  } finally {
    await running;
  }
  if (!running) throw unsupportedDatabase();
  return running;
}
