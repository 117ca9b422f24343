/** Keeps the invariants of guard.ts on a `pg` connection, by following the server's messages. */

import { endingOf } from "../core/sql.js";
import { type Callback, deliver, endedByWork, Guard, type Holder, outlivedBlock } from "./guard.js";
import { cancelStatement, isWireClient, type PgResult, type WireClient } from "./pg.js";

const WARNING = "01000";

export class PgGuard extends Guard {
  readonly #client: WireClient;
  readonly #send: WireClient["query"];
  /** The server's last transaction status: idle, in a transaction, or in a failed one. */
  #status: "I" | "T" | "E" | undefined;
  #lastTag = "";
  #lastError: Error | undefined;
  #ended = false; // The transaction is over, or the work's own ROLLBACK is on its way.
  #warned = false; // The server has sent a warning since the COMMIT timed out.

  /** Returns undefined for a client that does not show the server's messages. */
  static attach(client: unknown, holder: Holder): PgGuard | undefined {
    return isWireClient(client) ? new PgGuard(client, holder) : undefined;
  }

  private constructor(client: WireClient, holder: Holder) {
    super(client, holder);
    this.#client = client;
    this.#send = client.query.bind(client);
    this.replace(client, "query", this.#query);
    for (const [event, listener] of this.#listeners) {
      client.connection.prependListener(event, listener);
      this.cleanUps.push(() => client.connection.off(event, listener));
    }
  }

  /** Whether the transaction is known to be open, with no failed or running statement. */
  get intact(): boolean {
    return this.isIn("working") && this.#status === "T" && !this.#ended && this.#client.readyForQuery;
  }

  protected async awaitStatements(): Promise<void> {
    if (!this.#client.readyForQuery && !(await this.#answers(""))) await this.#force("");
  }

  async finish(): Promise<void> {
    if (!this.isIn("detached") && this.#status !== "I") await this.#force("ROLLBACK");
    this.detach();
  }

  readonly #listeners = Object.entries({
    commandComplete: ({ text }: { text: string }) => {
      this.#lastTag = text;
      this.committed ||= text === "COMMIT" && !this.#ended;
      this.#ended ||= this.committed;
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
    if (this.isIn("detached")) return this.#send(...parameters);
    const [config] = parameters;
    const { text = config, submit, callback: ownCallback } = Object(config);
    const callback = [...parameters, ownCallback].find((one): one is Callback => typeof one === "function");
    const ending = typeof text === "string" ? endingOf(text) : undefined;
    if (ending && this.isIn("ending", "closing")) {
      this.expectEnd(ending);
      return deliver(ending === "commit" ? this.#commit(text) : this.#rollBack(text), callback);
    }
    try {
      if (!submit) this.requireConnected();
      if (this.#ended && this.isIn("working") && ending !== "rollback") throw endedByWork(this.committed);
      if (this.isIn("aborting", "closing")) throw outlivedBlock();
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
      this.holder.check();
      if (this.#ended) throw endedByWork(this.committed);
    } catch (error) {
      this.refusal = error;
      await this.#rollBack("ROLLBACK");
      throw error;
    }
    try {
      this.requireConnected();
      await this.#send(sql);
      this.committed = this.#lastTag !== "ROLLBACK";
    } catch (error) {
      this.#warned = false;
      // A COMMIT goes on after `query_timeout`. Its outcome arrives before the answer to the next statement.
      await this.#force("ROLLBACK", error);
      // The server warns if the cancellation has ended its wait for a standby. A failover could lose that commit.
      if (!this.committed || this.#warned) throw error;
    } finally {
      this.#leave();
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
    if (!(await this.#answers(sql))) await this.#force(sql);
    this.#leave();
    return { rows: [] };
  }

  /** Cancels the running statement and sends `sql`, or else closes the connection. */
  async #force(sql: string, failure?: unknown): Promise<void> {
    if (this.errors.first) return;
    const running = !this.#client.readyForQuery && !(failure && failure === this.#lastError);
    const reusable = !running || (await cancelStatement(this.#client));
    if ((await this.#answers(sql)) && reusable) return;
    if (this.errors.first) return;
    // Every pool discards a client that has reported an error.
    const message = "the connection was closed, because its fenced transaction could not be rolled back";
    this.#client.connection.emit("error", new Error(message));
    this.#client.connection.stream.destroy();
  }

  async #answers(sql: string): Promise<boolean> {
    if (endingOf(sql) === "rollback") this.advance("close");
    return this.#send(sql).then(
      () => true,
      () => false,
    );
  }

  /** A sound connection may get its next user at once. A broken one gets none, only the driver's ROLLBACK. */
  #leave(): void {
    if (!this.errors.first) this.detach();
  }
}
