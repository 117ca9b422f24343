/**
 * Advances the marks on PostgreSQL. The statements take the same locks as those of the other libraries.
 *
 * A writer raises the mark of each key to its token. A reader, whose ticket is shared, only locks each mark against
 * writers. Both then refuse a mark that is above their token.
 */

import { checkSlots, checkToken } from "../core/checks.js";
import {
  type CheckedOptions,
  type Fenced,
  idleLimit,
  markKeys,
  NoTransactionError,
  type Read,
  refuseOtherDatabases,
  StaleTokenError,
  unreadable,
} from "./marks.js";

/** A query function hides its connection, so only the server can say whether two statements share a transaction. */
export async function requireTransaction(read: Read): Promise<void> {
  // Pgpool-II would send a first SELECT to a standby, which has no transaction ids.
  const id = async () => (await read("/*NO LOAD BALANCE*/ SELECT txid_current()::text AS value"))[0].value;
  const first = await id().catch((error) => Promise.reject(refuseOtherDatabases(error)));
  if (first !== (await id())) throw new NoTransactionError();
}

/** The marks of one ticket. The constructor checks the ticket, so that an invalid ticket sends no statement. */
export class PgMarks {
  readonly #token: bigint;
  readonly #keys: readonly string[];
  readonly #table: string;
  readonly #idleLimit: ReturnType<typeof idleLimit>;
  readonly #isPermit: boolean;
  readonly #isReader: boolean;
  readonly #onlyTicket: boolean;

  /** `onlyTicket` promises that the transaction fences no other ticket. */
  constructor(ticket: Fenced, options: CheckedOptions, { onlyTicket = false } = {}) {
    this.#token = checkToken(ticket?.token);
    this.#keys = markKeys(ticket);
    this.#table = options.table;
    this.#idleLimit = idleLimit(ticket, options);
    this.#isPermit = checkSlots(ticket).length > 0;
    this.#isReader = Boolean(ticket.shared);
    this.#onlyTicket = onlyTicket;
  }

  /** Locks the marks until the transaction ends, and throws a `StaleTokenError` if a later holder has written. */
  advance(read: Read): Promise<void> {
    return this.#isReader ? this.#advanceAsReader(read) : this.#advanceAsWriter(read);
  }

  async #advanceAsWriter(read: Read): Promise<void> {
    const rows = await read(this.#raiseStatement(this.#keys));
    for (const [index, key] of this.#keys.entries()) {
      // A query function may pass on only the first row. Raising a mark again changes nothing, and returns its row.
      const row = rows[index] ?? (await read(this.#raiseStatement([key])))[0];
      this.#refuseIfStale(key, row.value);
    }
  }

  async #advanceAsReader(read: Read): Promise<void> {
    for (const key of this.#keys) {
      let [row] = await read(this.#shareStatement(key));
      // A writer may have committed the first mark after that statement took its snapshot.
      if (!row.value) [row] = await read(this.#rereadStatement(key));
      this.#refuseIfStale(key, row.value);
    }
  }

  #refuseIfStale(key: string, mark: string): void {
    if (!mark) throw unreadable();
    if (BigInt(mark) > this.#token) throw new StaleTokenError(key, this.#token, BigInt(mark));
  }

  /** Raises the marks of `keys` to the token, and returns them in the order of `keys`. */
  #raiseStatement(keys: readonly string[]): string {
    const rows = keys.map((key) => `(${literal(key)})`).join(", ");
    return `INSERT INTO ${this.#table} AS mark (key, token)
      SELECT wanted.key, ${this.#token}::bigint FROM (VALUES ${rows}) AS wanted (key)
      WHERE ${this.#awaitReadersCondition()}
      ON CONFLICT (key) DO UPDATE SET token = GREATEST(mark.token, excluded.token)
      RETURNING token::text AS value${this.#idleLimitColumn()}`;
  }

  /**
   * The `WHERE` condition of a writer. It is always true, and only serves to wait for the readers of `wanted.key`. The
   * server evaluates it for each key before it locks that key's row.
   *
   * A key that nobody has written may have no row to lock, so its readers and writers meet at an advisory lock. A
   * written key needs none. The look at the table locks its row, so that pruning cannot remove the row meanwhile.
   *
   * At SERIALIZABLE, that look conflicts with the writers of other keys, so a transaction's only ticket takes the
   * advisory lock without the look. A transaction with thousands of tickets would run out of advisory locks.
   */
  #awaitReadersCondition(): string {
    // A slot has no readers, and thousands of advisory locks would fill the server's lock table.
    if (this.#isPermit) return "true";
    return `CASE
      WHEN ${this.#onlyTicket} AND current_setting('transaction_isolation') = 'serializable'
        THEN pg_advisory_xact_lock(hashtextextended(wanted.key, 1)) IS NOT NULL
      WHEN (SELECT true FROM ${this.#table} AS known
          WHERE known.key = wanted.key AND known.token > 0 FOR NO KEY UPDATE)
        THEN true
      ELSE pg_advisory_xact_lock(hashtextextended(wanted.key, 1)) IS NOT NULL END`;
  }

  /**
   * Locks the mark of `key` against writers, and returns it. The result is empty if it sees no row and inserts none.
   *
   * If the row is missing, a reader takes the key's advisory lock 1 in shared mode, for which writers wait. It also
   * inserts a row with the token 0, which stops writers that take no advisory lock. Only the reader that wins advisory
   * lock 2 inserts the row, or the other readers would wait for that one. At stricter isolation levels every reader
   * inserts, which is how PostgreSQL detects an old snapshot.
   */
  #shareStatement(key: string): string {
    const table = this.#table;
    const name = literal(key);
    return `WITH ticketing_added AS (
      INSERT INTO ${table} (key, token) SELECT ${name}, 0 WHERE CASE
        WHEN current_setting('transaction_isolation') <> 'read committed' THEN true
        WHEN EXISTS (SELECT token::text FROM ${table} WHERE key = ${name} FOR SHARE) THEN false
        WHEN pg_advisory_xact_lock_shared(hashtextextended(${name}, 1)) IS NOT NULL
          THEN pg_try_advisory_xact_lock(hashtextextended(${name}, 2)) END
      ON CONFLICT (key) DO NOTHING RETURNING token)
    SELECT COALESCE((SELECT token::text FROM ticketing_added),
      (SELECT token::text FROM ${table} WHERE key = ${name} FOR SHARE),
      '') AS value${this.#idleLimitColumn()}`;
  }

  /** Locks and returns the mark of `key` under a new snapshot. It returns 0 if the key still has no row. */
  #rereadStatement(key: string): string {
    return `SELECT COALESCE((SELECT token::text FROM ${this.#table} WHERE key = ${literal(key)} FOR SHARE), '0')
      AS value${this.#idleLimitColumn()}`;
  }

  /**
   * An extra result column, with its comma, that sets the transaction's idle limit. The limit travels with the marks,
   * because every round trip delays the next holder.
   */
  #idleLimitColumn(): string {
    const { ms, chosen } = this.#idleLimit;
    if (ms === Infinity) return "";
    if (chosen) return `, set_config('idle_in_transaction_session_timeout', ${ms}::bigint::text, true)`;
    // The server's own limit stays if it is shorter. Its value 0 means no limit, and LEAST ignores the NULL.
    return `, set_config('idle_in_transaction_session_timeout',
      LEAST(${ms},
        NULLIF(1000 * extract(epoch FROM current_setting('idle_in_transaction_session_timeout')::interval), 0))::bigint::text,
      true)`;
  }
}

/**
 * Returns `text` as an SQL expression. Every ASCII character that PostgreSQL or a driver could take for syntax becomes
 * a hexadecimal escape. An `E` string reads those the same way under every server setting.
 */
function literal(text: string): string {
  const hex = (character: string) => `\\x${character.charCodeAt(0).toString(16).padStart(2, "0")}`;
  return `E'${text.replace(/[^\w ./\u0080-\uffff-]/g, hex)}'::text`;
}
