/** Fencing in a transaction that the application owns. */

import { InvalidInputError } from "../core/errors.js";
import { isMySql, mysqlConnectionOf } from "./dialect.js";
import {
  checkFenceOptions,
  type Database,
  type Fenced,
  type FenceOptions,
  NoTransactionError,
  reader,
  runner,
} from "./marks.js";
import { MySqlMarks } from "./mysql-marks.js";
import { sender } from "./mysql2.js";
import { PgMarks, requireTransaction } from "./pg-marks.js";
import { refuseOldPostgresJs } from "./postgres-js.js";

/**
 * Checks a ticket's fencing token against the mark of each of its keys, and raises the marks to it.
 * Call this first in the transaction that it protects. Other writers then wait until that transaction ends.
 * A reader's ticket leaves the marks as they are, so that it does not reject other readers.
 * For a permit, it does that for the mark of each slot. Driver errors pass through.
 * It needs PostgreSQL 11 or later, or MySQL or MariaDB through `mysql2`. A function must lead to PostgreSQL.
 *
 * @throws StaleTokenError A later holder has written. Roll back.
 * @throws StaleSnapshotError On MySQL, the transaction began reading before a holder committed. Roll back.
 * @throws InvalidInputError `database` uses postgres.js 3, which reconnects under an open transaction.
 * @throws NoTransactionError `database` is a pool, or has no open transaction. Roll back.
 */
export async function advanceMarks(
  database: Database,
  ticket: Fenced,
  options: FenceOptions = {},
): Promise<void> {
  const checked = checkFenceOptions(options);
  if (isMySql(database)) {
    if (Number.isFinite(checked.idleTimeoutMs)) {
      const expected = "no value on MySQL and MariaDB, where the limit would outlast the transaction";
      const remedy = "use fencedTransaction, or set wait_timeout on the connection";
      throw new InvalidInputError("idleTimeoutMs", String(checked.idleTimeoutMs), expected, remedy);
    }
    const connection = await mysqlConnectionOf(database);
    if (!connection) throw new NoTransactionError();
    const marks = new MySqlMarks(sender(connection), checked.table, ticket);
    await marks.advanceAfterReads();
    return marks.countTransaction();
  }
  refuseOldPostgresJs(database);
  const marks = new PgMarks(ticket, checked);
  const read = reader(runner(database));
  await requireTransaction(read);
  await marks.advance(read);
}
