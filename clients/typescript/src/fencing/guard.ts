/**
 * A guard watches the connection of one block, which is a call of `fencedTransaction`. The block runs the user's
 * function (the work), and then the driver or ORM sends COMMIT or ROLLBACK. Every statement passes through the
 * connection's `query` method, so the guard replaces that method during the transaction, and keeps these invariants:
 *
 * - Only the block commits, and nothing runs between a rollback by the work and the end of the work.
 * - No statement queues behind the block's own COMMIT or ROLLBACK, where it would run without a mark. On `pg`, this
 *   needs `Holder.exclusive`.
 * - The COMMIT succeeds if and only if the server is heard to have committed.
 * - When the driver hears the result of its COMMIT or ROLLBACK, the transaction has ended or the connection is closed.
 *   The ORMs give the connection back whatever the result is, and its next user would commit an open transaction.
 */

import { InvalidInputError } from "../core/errors.js";
import type { Ending } from "../core/sql.js";
import { Call, ConnectionErrors, type Emitter } from "./connection.js";

/** The caller's side of a block. */
export interface Holder {
  /** Whether the block has its connection to itself. Otherwise a statement may come from outside the block. */
  readonly exclusive?: boolean;
  /** Throws if the transaction must not commit. */
  check(): void;
  warn(message: string): void;
}

/** Tells the block whether its transaction has lasted. */
export interface Watch {
  /** Whether the connection seems to be broken. */
  readonly broken: boolean;
  /** Fails if the work has ended the transaction, or has caught an error after which a commit would roll back. */
  requireIntact(): Promise<void>;
  /** Returns what to throw for the work's error: that error, unless some writes may be stored. */
  explain(error: unknown): Promise<unknown>;
}

const EXPECTED = "a function that neither commits nor rolls back";

const OUTCOMES = {
  committed: "its writes are committed, so remove its commit",
  "rolled back": "the transaction was rolled back; to undo only a part, use a savepoint",
  unfenced:
    "its earlier writes were rolled back, and any later ones are stored without fencing; " +
    "return to commit, or throw to roll back",
};

export function endedByWork(outcome: keyof typeof OUTCOMES): Error {
  return new InvalidInputError("work", "(it ended the transaction)", EXPECTED, OUTCOMES[outcome]);
}

export function outlivedBlock(): Error {
  const expected = "a function that awaits all its statements";
  const remedy =
    "that statement was refused; add the missing await, and use a loop or Promise.allSettled instead of Promise.all";
  return new InvalidInputError("work", "(it sent a statement after its end)", expected, remedy);
}

export abstract class Guard implements Watch {
  /** Why the guard has failed the COMMIT. An ORM would wrap this error. */
  refusal: unknown;
  /** The connection has its own methods back, and may have its next user. */
  detached = false;

  /** The work is running, and its COMMIT is refused. Afterwards an ORM's hooks may still write. */
  protected working = true;
  /** The guard has begun to end the transaction, and refuses late statements as described above. */
  protected ending = false;
  protected readonly errors: ConnectionErrors;
  protected committed = false;
  /** These undo what the guard has done to the connection object. */
  protected readonly cleanUps: (() => unknown)[] = [];
  /** How the driver first asked to end the transaction, if it has asked. */
  #endRequested: Ending | undefined;

  constructor(
    connection: Emitter,
    protected readonly holder: Holder,
  ) {
    this.errors = new ConnectionErrors(connection);
  }

  get broken(): boolean {
    return this.errors.first !== undefined;
  }

  abstract requireIntact(): Promise<void>;
  abstract explain(error: unknown): Promise<unknown>;
  /** Rolls back if the driver has not, and restores the connection. */
  abstract finish(): Promise<void>;
  /** Waits for the statements that the work has left running. */
  protected abstract awaitStatements(): Promise<void>;

  protected endedByWork(): Error {
    return endedByWork(this.committed ? "committed" : "rolled back");
  }

  /** Throws the reason why the connection broke. TypeORM would only say that it has released the connection. */
  requireConnected(): void {
    if (this.errors.first) throw this.errors.first;
  }

  refuseEarlyCommit(): void {
    if (!this.working) return;
    const remedy = "that commit was refused; remove it, because the block commits when the work returns";
    throw new InvalidInputError("work", "(it tried to commit)", EXPECTED, remedy);
  }

  /** Lets the driver end the transaction. This waits for running statements, because Knex gives up on them after 5 s. */
  async endWork(): Promise<void> {
    if (this.working) await this.awaitStatements();
    this.working = false;
  }

  /** Records that the driver means to end the transaction. During the work, such a call ends only a savepoint. */
  expectEnd(ending: Ending): void {
    if (!this.working && !this.detached) this.#endRequested ??= ending;
  }

  /** Throws if the ORM's commit sent no COMMIT. If the work leaves a savepoint open, TypeORM only releases that. */
  requireCommitted(): void {
    if (this.committed || this.#endRequested !== "commit") return;
    const expected = "a function that ends its savepoints";
    throw new InvalidInputError("work", "(no commit followed)", expected, "the transaction was rolled back");
  }

  /** Like `finish`, but keeps a transaction that the ORM never meant to end, such as the one around a whole test. */
  async finishOrm(): Promise<void> {
    if (this.#endRequested) await this.finish();
    else this.detach();
  }

  /** Passes the calls of a method to `handle`, until the guard detaches. */
  protected intercept(
    connection: object,
    name: string,
    handle: (call: Call, parameters: unknown[], original: (...parameters: unknown[]) => unknown) => unknown,
  ): void {
    const own = Object.getOwnPropertyDescriptor(connection, name);
    const original = Reflect.get(connection, name).bind(connection);
    Reflect.set(connection, name, (...parameters: unknown[]) =>
      this.detached
        ? original(...parameters)
        : handle(new Call(connection, parameters), parameters, original),
    );
    this.cleanUps.push(() =>
      own ? Object.defineProperty(connection, name, own) : Reflect.deleteProperty(connection, name),
    );
  }

  protected detach(): void {
    this.detached = true;
    this.working = false;
    for (const cleanUp of this.cleanUps.splice(0)) cleanUp();
    this.errors.stop();
  }
}
