/**
 * Watches the `pg` connection of one block. Knex, Drizzle and TypeORM send their statements through its `query` method,
 * so replacing that method for the length of the transaction gives them all these invariants:
 *
 * - Only the block commits, and nothing runs between a rollback by the work and the end of the work.
 * - The COMMIT succeeds if and only if the server is heard to have committed.
 * - When the driver hears the result of its COMMIT or ROLLBACK, the transaction has ended or the connection is closed.
 *   The ORMs give the connection back whatever the result is, and its next user would commit an open transaction.
 */

import { InvalidInputError } from "../core/errors.js";
import { type Ending, endingOf } from "../core/sql.js";
import { nextTick } from "../runtime/host.js";
import { ConnectionErrors, cancelStatement, isWireClient, type PgResult, type WireClient } from "./pg.js";

/** The lock's side of a block. */
export interface Holder {
  /** Throws if the transaction must not commit. */
  check(): void;
  warn(message: string): void;
}

type Callback = (error: unknown, result?: PgResult) => void;

const WARNING = "01000";
const EXPECTED = "a function that neither commits nor rolls back";

export function endedByWork(committed: boolean): Error {
  const remedy = committed
    ? "its writes are committed, so remove its commit"
    : "the transaction was rolled back; to undo only a part, use a savepoint";
  return new InvalidInputError("work", "(it ended the transaction)", EXPECTED, remedy);
}

export class Guard {
  /** Why the guard has failed the COMMIT. An ORM would wrap this error. */
  refusal: unknown;

  readonly #client: WireClient;
  readonly #holder: Holder;
  readonly #errors: ConnectionErrors;
  readonly #send: WireClient["query"];
  readonly #ownQuery: PropertyDescriptor | undefined;
  #phase: "working" | "ending" | "detached" = "working";
  /** The server's last transaction status: idle, in a transaction, or in a failed one. */
  #status: "I" | "T" | "E" | undefined;
  #lastTag = "";
  #lastError: Error | undefined;
  #ended = false;
  #committed = false;
  #warned = false;
  #endRequested: Ending | undefined;

  /** Returns undefined for a client that does not show the server's messages. */
  static attach(client: unknown, holder: Holder): Guard | undefined {
    return isWireClient(client) ? new Guard(client, holder) : undefined;
  }

  private constructor(client: WireClient, holder: Holder) {
    this.#client = client;
    this.#holder = holder;
    this.#errors = new ConnectionErrors(client);
    this.#send = client.query.bind(client);
    this.#ownQuery = Object.getOwnPropertyDescriptor(client, "query");
    client.query = this.#query as WireClient["query"];
    for (const [event, listener] of this.#listeners) client.connection.prependListener(event, listener);
  }

  /** Whether the transaction is known to be open, with no failed or running statement. */
  get intact(): boolean {
    const open = this.#phase === "working" && this.#status === "T" && !this.#ended;
    return open && this.#client.readyForQuery;
  }

  /** Throws the reason why the connection broke. TypeORM would only say that it has released the connection. */
  requireConnected(): void {
    if (this.#errors.first) throw this.#errors.first;
  }

  refuseEarlyCommit(): void {
    if (this.#phase !== "working") return;
    const remedy = "that commit was refused; remove it, because the block commits when the work returns";
    throw new InvalidInputError("work", "(it tried to commit)", EXPECTED, remedy);
  }

  /** Lets the driver end the transaction. This waits for running statements, because Knex gives up on them after 5 s. */
  async endWork(): Promise<void> {
    if (this.#phase !== "working") return;
    if (!this.#client.readyForQuery && !(await this.#answers(""))) await this.#force("");
    if (this.#phase === "working") this.#phase = "ending";
  }

  /** Records that the driver means to end the transaction. During the work, such a call ends only a savepoint. */
  expectEnd(ending: Ending): void {
    if (this.#phase === "ending") this.#endRequested ??= ending;
  }

  /** TypeORM only releases a savepoint if the work has left a nested transaction open. */
  requireCommitted(): void {
    if (this.#committed || this.#endRequested !== "commit") return;
    const remedy = "the transaction was rolled back";
    throw new InvalidInputError(
      "work",
      "(no commit followed)",
      "a function that ends its savepoints",
      remedy,
    );
  }

  /** Rolls back if the driver has not, and restores the client. */
  async finish(): Promise<void> {
    if (this.#phase !== "detached" && this.#status !== "I") await this.#force("ROLLBACK");
    this.#detach();
  }

  /** Like `finish`, but keeps a transaction that the ORM never meant to end, such as one that a test's hook lends. */
  async finishOrm(): Promise<void> {
    if (this.#endRequested) await this.finish();
    else this.#detach();
  }

  readonly #listeners = Object.entries({
    commandComplete: ({ text }: { text: string }) => {
      this.#lastTag = text;
      this.#committed ||= text === "COMMIT" && !this.#ended;
      this.#ended ||= this.#committed;
    },
    notice: ({ code }: { code: string }) => {
      this.#warned ||= code === WARNING;
    },
    errorMessage: (error: Error) => {
      if (this.#status !== "E") this.#lastError = error;
    },
    readyForQuery: ({ status }: { status: "I" | "T" | "E" }) => {
      // A statement of the pool's `connect` listener may still be ahead of the BEGIN.
      this.#ended ||= status === "I" && (this.#status ?? "I") !== "I";
      this.#status = status;
    },
  });

  readonly #query = (...parameters: unknown[]): unknown => {
    if (this.#phase === "detached") return this.#send(...parameters);
    const [config] = parameters;
    const { text = config, submit, callback: ownCallback } = Object(config);
    const callback: Callback | undefined = [...parameters, ownCallback].find(
      (one) => typeof one === "function",
    );
    const ending = typeof text === "string" ? endingOf(text) : undefined;
    if (ending && this.#phase === "ending") {
      this.expectEnd(ending);
      return deliver(ending === "commit" ? this.#commit(text) : this.#rollBack(text), callback);
    }
    try {
      if (!submit) this.requireConnected();
      if (this.#ended && this.#phase === "working" && ending !== "rollback")
        throw endedByWork(this.#committed);
      if (ending === "commit") this.refuseEarlyCommit();
    } catch (error) {
      // The caller of a cursor or stream expects no promise.
      if (submit) throw error;
      return deliver(Promise.reject(error), callback);
    }
    this.#ended ||= ending === "rollback";
    return this.#send(...parameters);
  };

  async #commit(sql: string): Promise<PgResult> {
    try {
      // The ORM's hooks have run since the block's last check.
      this.#holder.check();
      if (this.#ended) throw endedByWork(this.#committed);
    } catch (error) {
      this.refusal = error;
      await this.#rollBack("ROLLBACK");
      throw error;
    }
    try {
      this.requireConnected();
      await this.#send(sql);
      this.#committed = this.#lastTag !== "ROLLBACK";
    } catch (error) {
      this.#warned = false;
      // A COMMIT goes on after `query_timeout`. Its outcome arrives before the answer to the next statement.
      await this.#force("ROLLBACK", error);
      // The server warns if the cancellation has ended its wait for a standby. A failover could lose that commit.
      if (!this.#committed || this.#warned) throw error;
    } finally {
      this.#leave();
    }
    if (this.#committed) return { rows: [] };
    const cause = this.#lastError;
    this.refusal = new Error(
      `cannot commit: a statement failed (${cause?.message}) and its error was caught, so the transaction was ` +
        "rolled back; put a statement that may fail in a savepoint",
      { cause },
    );
    throw this.refusal;
  }

  /** Never fails, because Drizzle would throw that error in place of the real one. */
  async #rollBack(sql: string): Promise<PgResult> {
    if (!(await this.#answers(sql))) await this.#force(sql);
    this.#leave();
    return { rows: [] };
  }

  /** Cancels the running statement and sends `sql`, or else closes the connection. */
  async #force(sql: string, failure?: unknown): Promise<void> {
    if (this.#errors.first) return;
    const running = !this.#client.readyForQuery && !(failure && failure === this.#lastError);
    const reusable = !running || (await cancelStatement(this.#client));
    if ((await this.#answers(sql)) && reusable) return;
    if (this.#errors.first) return;
    // Every pool discards a client that has reported an error.
    const error = new Error(
      "the connection was closed, because its fenced transaction could not be rolled back",
    );
    this.#client.connection.emit("error", error);
    this.#client.connection.stream.destroy();
  }

  async #answers(sql: string): Promise<boolean> {
    return this.#send(sql).then(
      () => true,
      () => false,
    );
  }

  /** A sound connection may get its next user at once. A broken one gets none, only the driver's ROLLBACK. */
  #leave(): void {
    if (!this.#errors.first) this.#detach();
  }

  #detach(): void {
    if (this.#phase === "detached") return;
    this.#phase = "detached";
    if (this.#ownQuery) Object.defineProperty(this.#client, "query", this.#ownQuery);
    else Reflect.deleteProperty(this.#client, "query");
    for (const [event, listener] of this.#listeners) this.#client.connection.off(event, listener);
    this.#errors.stop();
  }
}

/** Answers a call of `query` in the style in which it was made. */
function deliver(result: Promise<PgResult>, callback: Callback | undefined): Promise<PgResult> | undefined {
  if (!callback) return result;
  result.then(
    (value) => nextTick(callback, null, value),
    (error) => nextTick(callback, error),
  );
  return undefined;
}
