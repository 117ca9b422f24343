/**
 * The marks on MySQL and MariaDB. A mark is a row with the highest fencing token of a key's writers. Each holder locks
 * its marks, and fails if one is above its token. A writer also raises them, but a reader (a shared ticket) does not.
 *
 * Under REPEATABLE READ, a transaction's first plain SELECT opens the snapshot that all later ones read. Nothing here
 * may leave such a snapshot before it has waited for the last holder's commit.
 *
 * A ticket's second transaction leaves its marks as they are, so they cannot show that a snapshot misses it. A ticket that
 * may have several transactions therefore counts each of them in a second row for each mark, the mark's counter.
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
/** The server limits a statement's columns, and takes long to plan thousands of subqueries. */
const KEYS_PER_READ = 100;

/** The value of each key's mark, or undefined for a missing row. */
type Marks = (bigint | undefined)[];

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
    this.#refuseStaleToken(await this.#lockInTurn());
  }

  /** Advances the marks in a transaction that may have a snapshot, and fails if that shows outdated marks. */
  async advanceAfterReads(): Promise<void> {
    const [seen, counted] = await this.#probeSnapshot();
    // A reader that sees its own insert must not queue behind those that wait for that row.
    const locking = this.#shared && seen.includes(undefined) ? this.#lockInTurn() : this.#lock();
    // With innodb_snapshot_isolation, MariaDB refuses to lock a row that is newer than the snapshot.
    const marks = await tolerating([RECORD_CHANGED], locking);
    if (!marks) throw new StaleSnapshotError(this.#keys[0] as string);
    this.#refuseStaleToken(marks);
    const differing = (other: Marks) => this.#keys.find((_, at) => (marks[at] ?? 0n) !== (other[at] ?? 0n));
    // A holder may have committed since the probe. Only a second read shows whether the snapshot is old.
    const outdated =
      (differing(seen) && differing(await this.#read())) ?? (await this.#outdatedCounter(counted));
    if (outdated) throw new StaleSnapshotError(outdated);
    if (!this.#shared) await this.#raise();
  }

  /** Counts a writer's transaction, after it has advanced the marks. A ticket's only transaction need not do this. */
  async countTransaction(): Promise<void> {
    if (this.#shared) return;
    const rows = this.#rows(1n, this.#keys.map(counterOf));
    await this.send(`INSERT ${rows} ON DUPLICATE KEY UPDATE token = token + 1`);
  }

  /** Returns a function that says, once, whether the transaction has ended since. */
  async watchForEnd(): Promise<() => Promise<boolean>> {
    await this.send("SAVEPOINT ticketing_block");
    return async () => !(await this.#trySavepoint("RELEASE SAVEPOINT ticketing_block"));
  }

  /** Returns a key whose counter has moved since the snapshot, if there is one. The marks must be locked. */
  async #outdatedCounter(seen: Marks): Promise<string | undefined> {
    // Locking a missing row would lock its gap, and so block other keys. A snapshot that shows a mark shows its counter.
    const keys = this.#keys.filter((_, at) => seen[at] !== undefined);
    const counters = keys.map(counterOf);
    const counts = await tolerating([RECORD_CHANGED], this.#read(this.#lockClause, counters));
    if (!counts) return keys[0];
    const differing = (other: Marks) => keys.find((_, at) => counts[at] !== other[at]);
    return (
      differing(seen.filter((count) => count !== undefined)) && differing(await this.#read("", counters))
    );
  }

  /** Returns the marks and their counters as the transaction sees them, without locks. Throws if no transaction is open. */
  async #probeSnapshot(): Promise<[Marks, Marks]> {
    // InnoDB discards the snapshot at the rollback, if the transaction had touched no table before.
    await this.send("SAVEPOINT ticketing_probe");
    const seen = await this.#read("", [...this.#keys, ...this.#keys.map(counterOf)]);
    if (!(await this.#trySavepoint("ROLLBACK TO SAVEPOINT ticketing_probe"))) throw new NoTransactionError();
    return [seen.slice(0, this.#keys.length), seen.slice(this.#keys.length)];
  }

  /** Locks, checks and raises a writer's marks. It reads them only if the INSERT overflows or warns. */
  async #raise(): Promise<void> {
    const token = this.#token;
    // This is the integer 1 or 0, even if a hand-made table keeps its tokens as decimals or text.
    const stale = `(CAST(token AS DECIMAL(20)) > ${token})`;
    // An INSERT returns no rows, so it reports a stale token by overflowing: ~0 + 1 is an error in every SQL mode.
    const sql = `INSERT ${this.#rows(token)} ON DUPLICATE KEY UPDATE token = IF(${stale}, ~0 + ${stale}, ${token})`;
    const result = await tolerating([OUT_OF_RANGE], this.send(sql));
    if (Object(result).warningStatus === 0) return; // After an overflow there is no result.
    const marks = await this.#read("FOR UPDATE");
    this.#refuseStaleToken(marks);
    // Without strict mode, a narrow column cuts the value off with only a warning.
    const expected =
      'a table that stores whole keys and tokens, as that of marksSchema({ dialect: "mysql" }) does';
    if (marks.some((mark) => mark !== token))
      throw new InvalidInputError("table", quote(this.table), expected);
  }

  /** Locks the marks and returns them unchanged. It inserts missing rows, because only a row can be locked. */
  async #lock(): Promise<Marks> {
    const rows = this.#rows(0n);
    await this.send(
      this.#shared ? `INSERT IGNORE ${rows}` : `INSERT ${rows} ON DUPLICATE KEY UPDATE token = token`,
    );
    return this.#read(this.#lockClause);
  }

  get #lockClause(): string {
    return this.#shared ? "LOCK IN SHARE MODE" : "FOR UPDATE";
  }

  /**
   * Calls `#lock` for a reader, under a named lock that all libraries share. Several readers that wait for a row would
   * deadlock if its insert were rolled back. The row lock alone keeps the mark safe, so the named lock is optional.
   */
  async #lockInTurn(): Promise<Marks> {
    const [key = ""] = this.#keys; // A reader has one key.
    const name = `SHA2(CONCAT_WS(' ', DATABASE(), '${this.table}', '${hex(key)}'), 256)`;
    const call = (expression: string) => tolerating(NO_NAMED_LOCKS, this.send(`SELECT ${expression}`));
    await call(`GET_LOCK(${name}, @@innodb_lock_wait_timeout)`);
    const marks = await this.#lock().catch(async (error) => {
      await call(`RELEASE_LOCK(${name})`).catch(() => {});
      throw error;
    });
    await call(`RELEASE_LOCK(${name})`);
    return marks;
  }

  #rows(token: bigint, keys = this.#keys): string {
    return `INTO ${this.table} (\`key\`, token) VALUES ${keys.map((key) => `(${literal(key)}, ${token})`)}`;
  }

  /** Each key has its own subquery. With IN, the server could scan a small table and lock the rows of other keys. */
  async #read(lock = "", keys = this.#keys): Promise<Marks> {
    const select = (key: string) =>
      `(SELECT token FROM ${this.table} WHERE \`key\` = ${literal(key)} ${lock})`;
    const marks: Marks = [];
    for (let at = 0; at < keys.length; at += KEYS_PER_READ) {
      const sql = `SELECT ${keys.slice(at, at + KEYS_PER_READ).map(select)}`;
      const [row] = (await this.send(sql)) as [(string | null)[]];
      marks.push(...row.map((text) => (text === null ? undefined : BigInt(text))));
    }
    return marks;
  }

  /** Sends a statement that names a savepoint. Returns false if the savepoint is gone, as after a transaction's end. */
  async #trySavepoint(sql: string): Promise<boolean> {
    return (await tolerating([NO_SUCH_SAVEPOINT], this.send(sql))) !== undefined;
  }

  #refuseStaleToken(marks: Marks): void {
    for (const [at, key] of this.#keys.entries()) {
      const mark = marks[at] ?? 0n;
      if (mark > this.#token) throw new StaleTokenError(key, this.#token, mark);
    }
  }
}

/** No key has a space, and a slot's mark ends with a number, so this is no mark's key. */
function counterOf(key: string): string {
  return `${key} +`;
}

function hex(key: string): string {
  return Buffer.from(key).toString("hex");
}

/** The stored bytes do not depend on the connection's character set. */
function literal(key: string): string {
  return `UNHEX('${hex(key)}')`;
}
