/**
 * Watches the `mysql2` connection of one block, with the invariants of guard.ts and these two:
 *
 * - Autocommit is off. A deadlock ends the transaction, and the statements queued behind it would otherwise be stored.
 * - When the driver hears the result of its COMMIT or ROLLBACK, the session has its earlier settings or is closed.
 */

import { InvalidInputError } from "../core/errors.js";
import { type Ending, mysqlEndingOf } from "../core/sql.js";
import type { Call } from "./connection.js";
import { endedByWork, Guard, type Holder, outlivedBlock } from "./guard.js";
import { type CheckedOptions, codesOf, type Fenced, idleLimit } from "./marks.js";
import { MySqlMarks } from "./mysql-marks.js";
import { type MySqlConnection, type Send, sender, showsIdle } from "./mysql2.js";

const DEADLOCK = 1213;
/** These take precedence over `wait_timeout`. */
const MARIADB_LIMITS = [
  "idle_transaction_timeout",
  "idle_write_transaction_timeout",
  "idle_readonly_transaction_timeout",
];

export class MySqlGuard extends Guard {
  readonly #send: Send;
  readonly #running = new Set<unknown>(); // The callbacks of the statements that have no answer yet.
  #restoreSql: string | undefined;
  #hasEnded = async () => true; // `fence` replaces this with a function that asks the server.
  /** A statement has failed, or could hide a failure, so only the server knows whether the transaction has lasted. */
  #inDoubt = false;
  #lastError: Error | undefined;
  /** Set once a statement is known to end the transaction early. Later statements fail with this error. */
  #endReason: Error | undefined;
  #mayBeStored = false;

  /** @param mayHaveRead Whether the application's code has run in this transaction already. */
  constructor(
    private readonly connection: MySqlConnection,
    holder: Holder,
    private readonly mayHaveRead = false,
  ) {
    super(connection, holder);
    this.#send = sender(connection);
    for (const name of ["query", "execute", "prepare"]) {
      this.intercept(connection, name, (call, parameters, original) => {
        // A prepared statement runs without passing here.
        this.#inDoubt ||= name === "prepare";
        return this.#query(call, parameters, original);
      });
    }
  }

  async fence(ticket: Fenced, options: CheckedOptions): Promise<void> {
    const marks = new MySqlMarks(this.#send, options.table, ticket);
    const { ms, chosen } = idleLimit(ticket, options);
    // The session keeps its earlier settings in user variables, which saves a round trip to read them.
    const change: Assign = (name, value) =>
      `@ticketing_${name} = @@${name}, SESSION ${name} = ` +
      (chosen ? value : `CAST(LEAST(@@${name}, ${value}) AS UNSIGNED)`);
    const restore: Assign = (name) => `SESSION ${name} = @ticketing_${name}, @ticketing_${name} = NULL`;
    this.#restoreSql = setStatement(ms, restore);
    await this.#send(setStatement(ms, change));
    await (this.mayHaveRead ? marks.advanceAfterReads() : marks.advance());
    this.#hasEnded = await marks.watchForEnd();
  }

  async requireIntact(): Promise<void> {
    this.#requireOpen();
  }

  async explain(error: unknown): Promise<unknown> {
    if (!this.#endReason && !this.broken && !codesOf(error).includes("ER_LOCK_DEADLOCK"))
      await this.#askServer().catch(() => {});
    if (!this.#mayBeStored || error === this.#endReason) return error;
    return Object.assign(mayBeStored(undefined), { cause: error });
  }

  /** Notices an end that no answer has shown. */
  async #askServer(): Promise<void> {
    if ((this.#inDoubt || this.#running.size > 0) && (await this.#hasEnded())) this.#noteUnknownEnd();
  }

  #noteUnknownEnd(): void {
    this.#mayBeStored ||= !this.#endReason;
    this.#endReason ??= mayBeStored(this.#lastError);
  }

  protected async awaitStatements(): Promise<void> {
    // `DO 0` does nothing, but waits behind any running statement. One that failed with `timeout` may still run.
    if (this.#inDoubt || this.#running.size > 0) await this.#send("DO 0").catch(() => {});
  }

  async finish(): Promise<void> {
    if (this.detached) return;
    // An earlier attempt to end the transaction has not completed. Knex gives the connection back after 5 s anyway, and
    // restoring autocommit could then commit its next user's writes.
    if (this.ending) this.#discardConnection();
    else await this.#restoreSession();
    this.detach();
  }

  override finishOrm(): Promise<void> {
    return this.finish();
  }

  #query(call: Call, parameters: unknown[], original: MySqlConnection["query"]): unknown {
    const { sql, callback } = call;
    const ending = mysqlEndingOf(sql);
    if (ending && ending !== "implicit" && !this.working) {
      this.expectEnd(ending);
      return call.deliver(this.#end(ending));
    }
    try {
      if (ending !== "rollback") this.#requireOpen();
      if (ending === "commit") this.refuseEarlyCommit();
      if (ending === "implicit") throw implicitCommit();
    } catch (error) {
      return call.refuse(error);
    }
    if (ending === "rollback") this.#endReason ??= endedByWork("rolled back");
    // A stream reports its errors elsewhere, and a procedure or BEGIN NOT ATOMIC can catch them or end the transaction.
    this.#inDoubt ||= !callback || /\b(?:call|execute|atomic|commit|rollback|begin|start)\b/i.test(sql);
    const observe = (error: Error | null, ...results: unknown[]) => {
      this.#running.delete(observe);
      this.#observe(error, results[0]);
      callback?.(error, ...results);
    };
    if (callback) this.#running.add(observe);
    return original(...parameters.map((one) => (callback && one === callback ? observe : one)));
  }

  #observe(error: (Error & { errno?: number; fatal?: boolean }) | null, result: unknown): void {
    if (error) {
      this.#inDoubt = true;
      this.#lastError = error;
      if (error.fatal) this.errors.note(error);
      if (error.errno === DEADLOCK) this.#endReason ??= rolledBack(error);
    } else if ([result].flat().some(showsIdle)) {
      this.#noteUnknownEnd();
    }
  }

  #requireOpen(): void {
    this.requireConnected();
    if (this.#endReason) throw this.#endReason;
    if (this.detached) throw this.endedByWork();
    if (this.ending) throw outlivedBlock();
  }

  /** A rollback never fails, because Drizzle would throw that error in place of the real one. */
  async #end(ending: Ending): Promise<object> {
    if (ending === "commit") await this.#commit().finally(() => this.#restoreSession());
    else if (!this.ending) await this.#restoreSession();
    return { affectedRows: 0 };
  }

  async #commit(): Promise<void> {
    try {
      this.#requireOpen();
      this.ending = true;
      await this.#askServer();
      if (this.#endReason) throw this.#endReason;
      // The ORM's hooks have run since the block's last check.
      this.holder.check();
    } catch (error) {
      this.refusal = error;
      throw error;
    }
    await this.#send("COMMIT");
    this.committed = true;
  }

  /** Rolls back unless committed, and only then restores the settings, because turning autocommit on commits. */
  async #restoreSession(): Promise<void> {
    this.ending = true;
    try {
      this.requireConnected();
      if (!this.committed) await this.#send("ROLLBACK");
      if (this.#restoreSql) await this.#send(this.#restoreSql);
      this.detach();
    } catch {
      this.#discardConnection();
    }
  }

  #discardConnection(): void {
    const message = "the connection was closed, because its fenced transaction could not be ended cleanly";
    this.errors.note(new Error(message));
    this.connection.destroy();
  }
}

type Assign = (name: string, value: number) => string;

/** Returns a SET statement for the session variables that the block changes. Only MariaDB runs an `M!` comment. */
function setStatement(idleMs: number, assign: Assign): string {
  const sql = `SET ${assign("autocommit", 0)}`;
  if (idleMs === Infinity) return sql;
  const limit = (name: string) => assign(name, Math.ceil(idleMs / 1000));
  return `${sql}, ${limit("wait_timeout")} /*M! , ${MARIADB_LIMITS.map(limit)} */`;
}

function rolledBack(cause: Error): Error {
  return new Error(
    `cannot commit: the database rolled the transaction back (${cause.message}), but the work went on; run the whole block again`,
    { cause },
  );
}

function mayBeStored(cause: Error | undefined): Error {
  return new Error(
    "the transaction ended before the work did: if a deadlock rolled the transaction back, run the whole block again; " +
      "if a script or procedure committed, the earlier writes are stored, so remove that commit",
    { cause },
  );
}

function implicitCommit(): Error {
  const expected = "a function without BEGIN, DDL or LOCK TABLES";
  return new InvalidInputError(
    "work",
    "(a statement ends the transaction)",
    expected,
    "that statement was refused",
  );
}
