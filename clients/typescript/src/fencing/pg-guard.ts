/** Keeps the invariants of guard.ts on a `pg` connection, by following the server's messages. */

import { endingOf } from "../core/sql.js";
import type { Call } from "./connection.js";
import { Guard, type Holder, outlivedBlock } from "./guard.js";
import {
  cancelStatement,
  discard,
  holdQueue,
  isWireClient,
  type PgResult,
  retire,
  type WireClient,
} from "./pg.js";

const WARNING = "01000";

export class PgGuard extends Guard {
  readonly #client: WireClient;
  readonly #send: WireClient["query"];
  /** The server's last transaction status: idle, in a transaction, or in a failed one. */
  #status: "I" | "T" | "E" | undefined;
  #lastTag = ""; // The server's name for the last completed command, such as "COMMIT".
  #lastError: Error | undefined; // In a failed transaction, this stays the error that failed it.
  #ended = false; // The transaction is over, or the work's own ROLLBACK is on its way.
  #warned = false; // The server has sent a warning since the COMMIT timed out.
  #rollback: Promise<boolean> | undefined; // Whether the latest ROLLBACK succeeds.

  /** Returns undefined for a client that does not show the server's messages. */
  static attach(client: unknown, holder: Holder): PgGuard | undefined {
    return isWireClient(client) ? new PgGuard(client, holder) : undefined;
  }

  private constructor(client: WireClient, holder: Holder) {
    super(client, holder);
    this.#client = client;
    this.#send = client.query.bind(client);
    this.intercept(client, "query", this.#query);
    for (const [event, listener] of this.#listeners) {
      client.connection.prependListener(event, listener);
      this.cleanUps.push(() => client.connection.off(event, listener));
    }
  }

  async requireIntact(): Promise<void> {
    this.requireConnected();
    // This waits for running statements, and gets the server's error if one has failed.
    if (!this.#ended && (this.#status !== "T" || !this.#client.readyForQuery)) await this.#send("SELECT 1");
    if (this.#ended) throw this.endedByWork();
  }

  async explain(error: unknown): Promise<unknown> {
    return this.committed ? Object.assign(this.endedByWork(), { cause: error }) : error;
  }

  protected async awaitStatements(): Promise<void> {
    if (this.#client.readyForQuery) return;
    // An empty query waits behind the running statements. It fails if they outlast `query_timeout`.
    if (!(await this.#trySend(""))) await this.#cancelThenSend("");
  }

  async finish(): Promise<void> {
    if (!this.detached && this.#status !== "I")
      await (this.#rollback ? this.#hasten(this.#rollback) : this.#cancelThenSend("ROLLBACK"));
    this.detach();
  }

  /**
   * Cancels the statement that delays a ROLLBACK. Knex hands the connection on after 5 s, so its next user's statements
   * may be queued. A further ROLLBACK would come behind those, so the connection closes if this one fails.
   */
  async #hasten(rollback: Promise<boolean>): Promise<void> {
    if (this.errors.first) return;
    const cancelled = this.#client.readyForQuery ? Promise.resolve(true) : cancelStatement(this.#client);
    await holdQueue(this.#client, cancelled);
    if (!(await rollback)) this.#discard();
    else if (!(await cancelled)) await this.#retireWhenIdle();
  }

  /** Waits until no transaction is open, because a fenced block takes the error for a lost connection. */
  async #retireWhenIdle(): Promise<void> {
    const { connection } = this.#client;
    const onReady = ({ status }: { status: string }): void => {
      if (status !== "I" || !this.#client.readyForQuery) return;
      connection.off("readyForQuery", onReady);
      retire(this.#client);
    };
    connection.on("readyForQuery", onReady);
    await this.#trySend(""); // The server reports its status only after a statement.
  }

  readonly #listeners = Object.entries({
    commandComplete: ({ text }: { text: string }) => {
      this.#lastTag = text;
      this.committed ||= text === "COMMIT" && !this.#ended; // A COMMIT after the end is not this transaction's.
      this.#ended ||= this.committed;
    },
    notice: ({ code }: { code: string }) => {
      this.#warned ||= code === WARNING;
    },
    errorMessage: (error: Error) => {
      if (this.#status !== "E") this.#lastError = error;
    },
    readyForQuery: ({ status }: { status: "I" | "T" | "E" }) => {
      // Only a return to idle counts, because a statement of the pool's `connect` listener may precede the BEGIN.
      this.#ended ||= status === "I" && (this.#status === "T" || this.#status === "E");
      this.#status = status;
    },
  });

  readonly #query = (call: Call, parameters: unknown[]): unknown => {
    const ending = endingOf(call.sql);
    // After the work, a COMMIT or ROLLBACK comes from the driver, and the guard carries it out.
    if (ending && !this.working) {
      this.expectEnd(ending);
      return call.deliver(ending === "commit" ? this.#commit(call.sql) : this.#rollBack(call.sql));
    }
    try {
      if (!call.streams) this.requireConnected();
      if (this.#ended && this.working && !this.ending && ending !== "rollback") throw this.endedByWork();
      if (this.ending && this.holder.exclusive) throw outlivedBlock();
      if (ending === "commit") this.refuseEarlyCommit();
    } catch (error) {
      return call.refuse(error);
    }
    this.#ended ||= ending === "rollback";
    return this.#send(...parameters);
  };

  async #commit(sql: string): Promise<PgResult> {
    try {
      // The ORM's hooks have run since the block's last check.
      this.holder.check();
      if (this.#ended) throw this.endedByWork();
    } catch (error) {
      this.refusal = error;
      await this.#rollBack("ROLLBACK");
      throw error;
    }
    try {
      this.requireConnected();
      this.ending = true;
      await this.#send(sql);
      // The server answers the COMMIT of a failed transaction with the tag ROLLBACK, and no error.
      this.committed = this.#lastTag !== "ROLLBACK";
    } catch (error) {
      this.#warned = false;
      const rejectedByServer = Boolean(error) && error === this.#lastError;
      // A COMMIT goes on after `query_timeout`. If it succeeds, a listener sets `committed` before this call returns.
      await this.#cancelThenSend("ROLLBACK", { skipCancel: rejectedByServer });
      // The server warns if the cancellation has ended its wait for a standby. A failover could lose that commit.
      if (!this.committed || this.#warned) throw error;
    } finally {
      this.#detachUnlessBroken();
    }
    if (this.committed) return { rows: [] };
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
    if (!(await this.#trySend(sql))) await this.#cancelThenSend(sql);
    this.#detachUnlessBroken();
    return { rows: [] };
  }

  /** Cancels the running statement, if there is one, and sends `sql`. Closes the connection if either step fails. */
  async #cancelThenSend(sql: string, { skipCancel = false } = {}): Promise<void> {
    if (this.errors.first) return;
    const mustCancel = !skipCancel && !this.#client.readyForQuery;
    // A failed cancel request may still arrive, and would then stop a statement of the connection's next user.
    const cancelFailed = mustCancel && !(await cancelStatement(this.#client));
    const sendFailed = !(await this.#trySend(sql));
    if (cancelFailed || sendFailed) this.#discard();
  }

  #discard(): void {
    if (!this.errors.first) discard(this.#client);
  }

  /** Sends the guard's own statement, and returns whether it succeeded. */
  async #trySend(sql: string): Promise<boolean> {
    const isRollback = endingOf(sql) === "rollback";
    this.ending ||= isRollback;
    const succeeded = this.#send(sql).then(
      () => true,
      () => false,
    );
    if (isRollback) this.#rollback = succeeded;
    return succeeded;
  }

  /** A sound connection may get its next user at once. A broken one gets none, only the driver's ROLLBACK. */
  #detachUnlessBroken(): void {
    if (!this.errors.first) this.detach();
  }
}
