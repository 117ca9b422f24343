/** Guards a PostgreSQL transaction whose connection the block cannot watch, as behind a `TransactionHook`. */

import { endedByWork, type Watch } from "./guard.js";
import { codesOf, NoTransactionError, type Run, refuseOtherDatabases } from "./marks.js";

const ABORTED = "25P02";
const NO_CURSOR = "34000";
const UNKNOWN_SETTING = "42704";
const REFUSAL = "cannot commit inside a fenced transaction, so it was rolled back: let the block commit";

/**
 * A commit runs the query of every open WITH HOLD cursor. This one fails, until the block closes the cursor. So neither
 * the work nor, after a failed rollback, the connection's next user can commit the transaction.
 */
export class CursorGuard implements Watch {
  broken = false;
  readonly #cursor: string;

  constructor(
    private readonly run: Run,
    token: bigint,
  ) {
    this.#cursor = `ticketing_block_${token}`;
  }

  async open(): Promise<void> {
    // Pgpool-II may send a first read to a standby.
    const sql = `/*NO LOAD BALANCE*/ DECLARE ${this.#cursor} CURSOR WITH HOLD FOR SELECT current_setting('${REFUSAL}')`;
    try {
      await this.run(sql);
    } catch (error) {
      // Outside a transaction, the statement commits at once.
      throw codesOf(error).includes(UNKNOWN_SETTING) ? new NoTransactionError() : refuseOtherDatabases(error);
    }
  }

  async requireIntact(): Promise<void> {
    const problem = await this.#send("CLOSE");
    if (problem) throw codesOf(problem).includes(NO_CURSOR) ? endedByWork("unfenced") : problem;
  }

  async explain(error: unknown): Promise<unknown> {
    const ended = codesOf(await this.#send("MOVE 0 IN")).includes(NO_CURSOR);
    return ended ? Object.assign(endedByWork("unfenced"), { cause: error }) : error;
  }

  async #send(command: string): Promise<unknown> {
    try {
      await this.run(`${command} ${this.#cursor}`);
      return undefined;
    } catch (problem) {
      this.broken = !codesOf(problem).some((code) => code === ABORTED || code === NO_CURSOR);
      return problem;
    }
  }
}
