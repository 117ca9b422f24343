/**
 * Watches the connection of one block. Knex, Drizzle and TypeORM send their statements through its `query` method,
 * so replacing that method for the length of the transaction gives them all these invariants:
 *
 * - Only the block commits, and nothing runs between a rollback by the work and the end of the work.
 * - No statement queues behind the block's own ROLLBACK, where it would be stored without a mark.
 * - The COMMIT succeeds if and only if the server is heard to have committed.
 * - When the driver hears the result of its COMMIT or ROLLBACK, the transaction has ended or the connection is closed.
 *   The ORMs give the connection back whatever the result is, and its next user would commit an open transaction.
 */

import type { EventEmitter } from "node:events";
import { InvalidInputError } from "../core/errors.js";
import type { Ending } from "../core/sql.js";
import { nextTick } from "../runtime/host.js";

/** The lock's side of a block. */
export interface Holder {
  /** Throws if the transaction must not commit. */
  check(): void;
  warn(message: string): void;
}

export type Callback = (error: unknown, ...results: unknown[]) => void;
type Emitter = Pick<EventEmitter, "on" | "off">;
type Phase = "working" | "aborting" | "ending" | "closing" | "detached";

/** Each phase, and where an event leads from it. `close` means that no statement may follow the guard's own. */
const PHASES: Record<Phase, { endWork?: Phase; close?: Phase }> = {
  working: { endWork: "ending", close: "aborting" }, // Statements pass, but a COMMIT is refused.
  aborting: { endWork: "closing" }, // The guard rolls back without the driver, and refuses statements.
  ending: { close: "closing" }, // A COMMIT or ROLLBACK is now the driver's. An ORM's hooks may still write.
  closing: {}, // The guard ends the transaction, and refuses statements.
  detached: {}, // `detach` leads here from any phase. The connection may have its next user.
};

const EXPECTED = "a function that neither commits nor rolls back";

export function endedByWork(committed: boolean): Error {
  const remedy = committed
    ? "its writes are committed, so remove its commit"
    : "the transaction was rolled back; to undo only a part, use a savepoint";
  return new InvalidInputError("work", "(it ended the transaction)", EXPECTED, remedy);
}

export function outlivedBlock(): Error {
  const expected = "a function that awaits all its statements";
  const remedy = "that statement was refused; use a loop or Promise.allSettled instead of Promise.all";
  return new InvalidInputError("work", "(it sent a statement after its end)", expected, remedy);
}

export abstract class Guard {
  /** Why the guard has failed the COMMIT. An ORM would wrap this error. */
  refusal: unknown;

  protected readonly errors: ConnectionErrors;
  protected committed = false;
  /** These undo what the guard has done to the connection object. */
  protected readonly cleanUps: (() => unknown)[] = [];
  #phase: Phase = "working";
  #endRequested: Ending | undefined;

  constructor(
    connection: Emitter,
    protected readonly holder: Holder,
  ) {
    this.errors = new ConnectionErrors(connection);
  }

  /** Rolls back if the driver has not, and restores the connection. */
  abstract finish(): Promise<void>;
  protected abstract awaitStatements(): Promise<void>;

  protected isIn(...phases: Phase[]): boolean {
    return phases.includes(this.#phase);
  }

  protected advance(event: "endWork" | "close"): void {
    this.#phase = PHASES[this.#phase][event] ?? this.#phase;
  }

  /** Throws the reason why the connection broke. TypeORM would only say that it has released the connection. */
  requireConnected(): void {
    if (this.errors.first) throw this.errors.first;
  }

  refuseEarlyCommit(): void {
    if (!this.isIn("working", "aborting")) return;
    const remedy = "that commit was refused; remove it, because the block commits when the work returns";
    throw new InvalidInputError("work", "(it tried to commit)", EXPECTED, remedy);
  }

  /** Lets the driver end the transaction. This waits for running statements, because Knex gives up on them after 5 s. */
  async endWork(): Promise<void> {
    if (this.isIn("working", "aborting")) await this.awaitStatements();
    this.advance("endWork");
  }

  /** Records that the driver means to end the transaction. During the work, such a call ends only a savepoint. */
  expectEnd(ending: Ending): void {
    if (this.isIn("ending", "closing")) this.#endRequested ??= ending;
  }

  /** TypeORM only releases a savepoint if the work has left a nested transaction open. */
  requireCommitted(): void {
    if (this.committed || this.#endRequested !== "commit") return;
    const expected = "a function that ends its savepoints";
    throw new InvalidInputError("work", "(no commit followed)", expected, "the transaction was rolled back");
  }

  /** Like `finish`, but keeps a transaction that the ORM never meant to end, such as one that a test's hook lends. */
  async finishOrm(): Promise<void> {
    if (this.#endRequested) await this.finish();
    else this.detach();
  }

  protected replace(connection: object, name: string, method: (...parameters: unknown[]) => unknown): void {
    const own = Object.getOwnPropertyDescriptor(connection, name);
    Object.assign(connection, { [name]: method });
    this.cleanUps.push(() =>
      own ? Object.defineProperty(connection, name, own) : Reflect.deleteProperty(connection, name),
    );
  }

  protected detach(): void {
    this.#phase = "detached";
    for (const cleanUp of this.cleanUps.splice(0)) cleanUp();
    this.errors.stop();
  }
}

/** Answers a call of `query` in the style in which it was made. */
export function deliver(result: Promise<unknown>, callback?: Callback): Promise<unknown> | undefined {
  if (!callback) return result;
  result.then(
    (value) => nextTick(callback, null, value),
    (error) => nextTick(callback, error),
  );
  return undefined;
}

/** Without a listener, a driver ends the process when the idle timeout closes a connection. The next statement fails anyway. */
export class ConnectionErrors {
  /** Why the connection broke. Later errors only say that it has. */
  first: Error | undefined;
  readonly note = (error: Error): void => {
    this.first ??= error;
  };

  constructor(private readonly client: Emitter) {
    client.on("error", this.note);
  }

  /** A broken connection keeps its listener, because it can report further errors while it closes. */
  stop(): void {
    if (!this.first) this.client.off("error", this.note);
  }
}
