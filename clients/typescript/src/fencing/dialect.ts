/** Tells which database is behind a driver, without a statement. */

import { unsupportedDatabase } from "./marks.js";
import { isMySql2, type MySqlConnection, mysqlConnection } from "./mysql2.js";

/** Names in Knex and TypeORM. An unknown name may be a custom driver for PostgreSQL. */
const OTHERS = /sqlite|sqljs|mssql|oracle|mongodb|aurora-mysql|^(?:sap|spanner)$/;

/** Accepts a pool, a connection, an ORM or its transaction. It throws for a database that is known not to work. */
export function isMySql(database: unknown): boolean {
  const { client, options, dataSource, session, $client, transaction, values, all } = Object(database);
  // A mock of a `pg` client may answer every name with a function.
  if (typeof dataSource === "function") return false;
  const name = client?.driverName ?? (options ?? (dataSource ?? Object(database).connection)?.options)?.type;
  // Of Drizzle's databases, only SQLite has these methods.
  if ((typeof name === "string" && OTHERS.test(name)) || (transaction && values && all))
    throw unsupportedDatabase();
  if (client?.dialect === "mysql" && name !== "mysql2") throw unsupportedDatabase();
  return ["mysql", "mysql2", "mariadb"].includes(name) || isMySql2($client ?? session?.client ?? database);
}

/** Returns undefined for a pool, and for an ORM that is outside a transaction. */
export async function mysqlConnectionOf(transaction: unknown): Promise<MySqlConnection | undefined> {
  const { queryRunner = transaction, isTransaction, isCompleted, client, session } = Object(transaction);
  const inKnex = isTransaction && !isCompleted();
  if (!inKnex && !queryRunner?.isTransactionActive) return mysqlConnection(session?.client ?? transaction);
  const connection = mysqlConnection(await (inKnex ? client.acquireConnection() : queryRunner.connect()));
  if (!connection) throw unsupportedDatabase();
  return connection;
}
