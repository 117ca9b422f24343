/**
 * The marks on MySQL and MariaDB. A mark is a row with the highest fencing token of a key's writers. Each holder locks
 * its marks, and fails if one is above its token. A writer also raises them, but a reader (a shared ticket) does not.
 *
 * Under REPEATABLE READ, a transaction's first plain SELECT opens the snapshot that all later ones read. Nothing here
 * may leave such a snapshot before it has waited for the last holder's commit.
 */

import { checkToken } from "../core/checks.js";
import { InvalidInputError, quote } from "../core/errors.js";
import { type Fenced, markKeys, NoTransactionError, StaleSnapshotError, StaleTokenError } from "./marks.js";
import { type Send, tolerating } from "./mysql2.js";

const RECORD_CHANGED = 1020;
const NO_SUCH_SAVEPOINT = 1305;
const OUT_OF_RANGE = 1690;
/** Percona XtraDB Cluster and MariaDB Galera may refuse named locks. */
const NO_NAMED_LOCKS = [1105, 1235];

/** One ticket's marks in one transaction. */
export class MySqlMarks {
  readonly #keys: string[];
  readonly #token: bigint;
  readonly #shared: boolean;

  constructor(
    private readonly send: Send,
    private readonly table: string,
    ticket: Fenced,
  ) {
    this.#token = checkToken(ticket?.token);
    this.#keys = markKeys(ticket);
    this.#shared = Boolean(ticket.shared);
  }

  /** Advances the marks in a transaction that has read nothing. A writer needs one statement. */
  async advance(): Promise<void> {
    if (!this.#shared) return this.#raise();
    for (const key of this.#keys) this.#refuseStaleToken(key, await this.#lockInTurn(key));
  }

  /** Advances the marks in a transaction that may have a snapshot, and fails if that shows outdated marks. */
  async advanceAfterReads(): Promise<void> {
    const seen = await this.#probeSnapshot();
    const changed = new Map<string, bigint>();
    for (const [key, before] of seen) {
      // A reader that sees its own insert must not queue behind those that wait for that row.
      const locking = this.#shared && before === undefined ? this.#lockInTurn(key) : this.#lock(key);
      // With innodb_snapshot_isolation, MariaDB refuses to lock a row that is newer than the snapshot.
      const mark = await tolerating([RECORD_CHANGED], locking);
      if (mark === undefined) throw new StaleSnapshotError(key);
      this.#refuseStaleToken(key, mark);
      if (mark !== (before ?? 0n)) changed.set(key, mark);
    }
    // A holder may have committed since the probe. Only a second read shows whether the snapshot is old.
    for (const [key, mark] of changed) {
      if (mark !== ((await this.#read(key)) ?? 0n)) throw new StaleSnapshotError(key);
    }
    if (!this.#shared) await this.#raise();
  }

  /** Returns a function that says, once, whether the transaction has ended since. */
  async watchForEnd(): Promise<() => Promise<boolean>> {
    await this.send("SAVEPOINT ticketing_block");
    return async () => !(await this.#trySavepoint("RELEASE SAVEPOINT ticketing_block"));
  }

  /** Returns the marks as the transaction sees them, without locks. Throws if no transaction is open. */
  async #probeSnapshot(): Promise<Map<string, bigint | undefined>> {
    const seen = new Map<string, bigint | undefined>();
    // InnoDB discards the snapshot at the rollback, if the transaction had touched no table before.
    await this.send("SAVEPOINT ticketing_probe");
    for (const key of this.#keys) seen.set(key, await this.#read(key));
    if (!(await this.#trySavepoint("ROLLBACK TO SAVEPOINT ticketing_probe"))) throw new NoTransactionError();
    return seen;
  }

  /** Locks, checks and raises a writer's marks. It reads them only if the INSERT overflows or warns. */
  async #raise(): Promise<void> {
    const token = this.#token;
    const rows = this.#keys.map((key) => `(${literal(key)}, ${token})`);
    // This is the integer 1 or 0, even if a hand-made table keeps its tokens as decimals or text.
    const stale = `(CAST(token AS DECIMAL(20)) > ${token})`;
    // An INSERT returns no rows, so it reports a stale token by overflowing: ~0 + 1 is an error in every SQL mode.
    const sql = `INSERT INTO ${this.table} (\`key\`, token) VALUES ${rows}
      ON DUPLICATE KEY UPDATE token = IF(${stale}, ~0 + ${stale}, ${token})`;
    const result = await tolerating([OUT_OF_RANGE], this.send(sql));
    if (Object(result).warningStatus === 0) return; // After an overflow there is no result.
    let stored = true;
    for (const key of this.#keys) {
      const mark = (await this.#read(key, "FOR UPDATE")) ?? 0n;
      this.#refuseStaleToken(key, mark);
      stored &&= mark === token;
    }
    // Without strict mode, a narrow column cuts the value off with only a warning.
    const expected =
      'a table that stores whole keys and tokens, as that of marksSchema({ dialect: "mysql" }) does';
    if (!stored) throw new InvalidInputError("table", quote(this.table), expected);
  }

  /** Locks a mark and returns it unchanged. It inserts a missing row, because only a row can be locked. */
  async #lock(key: string): Promise<bigint> {
    const row = `INTO ${this.table} (\`key\`, token) VALUES (${literal(key)}, 0)`;
    await this.send(
      this.#shared ? `INSERT IGNORE ${row}` : `INSERT ${row} ON DUPLICATE KEY UPDATE token = token`,
    );
    return (await this.#read(key, this.#shared ? "LOCK IN SHARE MODE" : "FOR UPDATE")) ?? 0n;
  }

  /**
   * Calls `#lock` for a reader, under a named lock that all libraries share. Several readers that wait for a row would
   * deadlock if its insert were rolled back. The row lock alone keeps the mark safe, so the named lock is optional.
   */
  async #lockInTurn(key: string): Promise<bigint> {
    const name = `SHA2(CONCAT_WS(' ', DATABASE(), '${this.table}', '${hex(key)}'), 256)`;
    const call = (expression: string) => tolerating(NO_NAMED_LOCKS, this.send(`SELECT ${expression}`));
    await call(`GET_LOCK(${name}, @@innodb_lock_wait_timeout)`);
    const mark = await this.#lock(key).catch(async (error) => {
      await call(`RELEASE_LOCK(${name})`).catch(() => {});
      throw error;
    });
    await call(`RELEASE_LOCK(${name})`);
    return mark;
  }

  async #read(key: string, lock = ""): Promise<bigint | undefined> {
    const sql = `SELECT token FROM ${this.table} WHERE \`key\` = ${literal(key)} ${lock}`;
    const [row] = (await this.send(sql)) as [string][];
    return row && BigInt(row[0]);
  }

  /** Sends a statement that names a savepoint. Returns false if the savepoint is gone, as after a transaction's end. */
  async #trySavepoint(sql: string): Promise<boolean> {
    return (await tolerating([NO_SUCH_SAVEPOINT], this.send(sql))) !== undefined;
  }

  #refuseStaleToken(key: string, mark: bigint): void {
    if (mark > this.#token) throw new StaleTokenError(key, this.#token, mark);
  }
}

function hex(key: string): string {
  return Buffer.from(key).toString("hex");
}

/** The stored bytes do not depend on the connection's character set. */
function literal(key: string): string {
  return `UNHEX('${hex(key)}')`;
}
