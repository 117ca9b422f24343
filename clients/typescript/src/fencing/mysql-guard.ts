/**
 * Watches the `mysql2` connection of one block, with the invariants of guard.ts and these two:
 *
 * - Autocommit is off. A deadlock ends the transaction, and the statements queued behind it would otherwise be stored.
 * - When the driver hears the result of its COMMIT or ROLLBACK, the session has its earlier settings or is closed.
 */

import { InvalidInputError } from "../core/errors.js";
import { type Ending, mysqlEndingOf } from "../core/sql.js";
import { type Callback, deliver, endedByWork, Guard, type Holder, outlivedBlock } from "./guard.js";
import type { CheckedOptions, Fenced } from "./marks.js";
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
  readonly #running = new Set<unknown>();
  #restoreSql: string | undefined;
  #rolledBack = async () => true;
  /** A statement has failed, or could hide a failure, so only the server knows whether the transaction has lasted. */
  #inDoubt = false;
  #lastError: Error | undefined;
  /** Why no further statement may run. */
  #ended: Error | undefined;

  /** @param mayHaveRead Whether the application's code has run in this transaction already. */
  constructor(
    private readonly connection: MySqlConnection,
    holder: Holder,
    private readonly mayHaveRead = false,
  ) {
    super(connection, holder);
    this.#send = sender(connection);
    for (const name of ["query", "execute", "prepare"] as const) {
      const original = connection[name].bind(connection);
      this.replace(connection, name, (...parameters) => {
        // A prepared statement runs without passing here.
        this.#inDoubt ||= name === "prepare";
        return this.isIn("detached") ? original(...parameters) : this.#intercept(original, parameters);
      });
    }
  }

  /** Advances the marks, and returns the function that fails if the transaction has ended since. */
  async fence(ticket: Fenced, { table, idleTimeoutMs }: CheckedOptions): Promise<() => void> {
    const marks = new MySqlMarks(this.#send, table, ticket);
    this.#restoreSql = setting(
      idleTimeoutMs,
      (name) => `SESSION ${name} = @ticketing_${name}, @ticketing_${name} = NULL`,
    );
    await this.#send(
      setting(idleTimeoutMs, (name, value) => `@ticketing_${name} = @@${name}, SESSION ${name} = ${value}`),
    );
    await (this.mayHaveRead ? marks.probeAndAdvance() : marks.advance());
    this.#rolledBack = await marks.watchForRollback();
    return () => this.#requireOpen();
  }

  protected async awaitStatements(): Promise<void> {
    // A statement goes on after the driver's `timeout`.
    if (this.#inDoubt || this.#running.size > 0) await this.#send("DO 0").catch(() => {});
  }

  async finish(): Promise<void> {
    // Knex gives the connection back if a rollback takes 5 s. Restoring autocommit could commit its next user's writes.
    if (this.isIn("aborting", "closing")) this.#close();
    else if (!this.isIn("detached")) await this.#end("rollback");
    this.detach();
  }

  override finishOrm(): Promise<void> {
    return this.finish();
  }

  #intercept(original: MySqlConnection["query"], parameters: unknown[]): unknown {
    const sql = String(Object(parameters[0]).sql ?? parameters[0]);
    const callback = parameters.find((one) => typeof one === "function") as Callback | undefined;
    const ending = mysqlEndingOf(sql);
    if (ending && ending !== "implicit" && this.isIn("ending", "closing")) {
      this.expectEnd(ending);
      return deliver(this.#end(ending), callback);
    }
    try {
      if (ending !== "rollback") this.#requireOpen();
      if (ending === "commit") this.refuseEarlyCommit();
      if (ending === "implicit") throw implicitCommit("that statement was refused");
    } catch (error) {
      // The caller of a stream expects no promise.
      if (!callback) throw error;
      return deliver(Promise.reject(error), callback);
    }
    if (ending === "rollback") this.#ended ??= endedByWork(false);
    // A stream reports its errors elsewhere, and a procedure can catch them.
    this.#inDoubt ||= !callback || /\b(?:call|execute|atomic|rollback)\b/i.test(sql);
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
      if (error.errno === DEADLOCK) this.#ended ??= rolledBack(error);
    } else if ([result].flat().some(showsIdle)) {
      this.#ended ??= implicitCommit("the transaction has ended, and its earlier writes may be committed");
    }
  }

  #requireOpen(): void {
    this.requireConnected();
    if (this.#ended) throw this.#ended;
    if (this.isIn("aborting", "closing")) throw outlivedBlock();
    if (this.isIn("detached")) throw endedByWork(this.committed);
  }

  /** A rollback never fails, because Drizzle would throw that error in place of the real one. */
  async #end(ending: Ending): Promise<object> {
    if (ending === "commit") await this.#commit().finally(() => this.#restore());
    else if (this.isIn("working", "ending")) await this.#restore();
    return { affectedRows: 0 };
  }

  async #commit(): Promise<void> {
    try {
      this.#requireOpen();
      this.advance("close");
      const doubt = this.#inDoubt || this.#running.size > 0;
      if (doubt && (await this.#rolledBack())) throw rolledBack(this.#lastError);
      if (this.#ended) throw this.#ended;
      // The ORM's hooks have run since the block's last check.
      this.holder.check();
    } catch (error) {
      this.refusal = error;
      throw error;
    }
    await this.#send("COMMIT");
    this.committed = true;
  }

  /** Turning autocommit on commits, so it must follow a confirmed end of the transaction. */
  async #restore(): Promise<void> {
    this.advance("close");
    try {
      this.requireConnected();
      if (!this.committed) await this.#send("ROLLBACK");
      if (this.#restoreSql) await this.#send(this.#restoreSql);
      this.detach();
    } catch {
      this.#close();
    }
  }

  #close(): void {
    const message = "the connection was closed, because its fenced transaction could not be ended cleanly";
    this.errors.note(new Error(message));
    this.connection.destroy();
  }
}

/** Returns a SET statement for the session variables that the block changes. Only MariaDB runs an `M!` comment. */
function setting(idleMs: number | undefined, assign: (name: string, value: number) => string): string {
  const sql = `SET ${assign("autocommit", 0)}`;
  if (idleMs === undefined) return sql;
  const limit = (name: string) => assign(name, Math.ceil(idleMs / 1000));
  return `${sql}, ${limit("wait_timeout")} /*M! , ${MARIADB_LIMITS.map(limit)} */`;
}

function rolledBack(cause: Error | undefined): Error {
  const reason = cause ? ` (${cause.message})` : "";
  return new Error(
    `cannot commit: the database rolled the transaction back${reason}, but the work went on; run the whole block again`,
    { cause },
  );
}

function implicitCommit(outcome: string): Error {
  const expected = "a function without BEGIN, DDL, LOCK TABLES, or a script or procedure that commits";
  return new InvalidInputError("work", "(a statement ends the transaction)", expected, outcome);
}
