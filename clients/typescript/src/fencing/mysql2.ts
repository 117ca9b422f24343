/** What fencing needs from a connection of the `mysql2` package. */

import type { EventEmitter } from "node:events";

const SERVER_STATUS_IN_TRANS = 1;

/** The connection with callbacks, through which `mysql2/promise` and the ORMs send everything. */
export interface MySqlConnection extends Pick<EventEmitter, "on" | "off"> {
  query(...parameters: unknown[]): unknown;
  execute(...parameters: unknown[]): unknown;
  prepare(...parameters: unknown[]): unknown;
  destroy(): void;
}

/** Resolves to the rows as arrays of text, or to the server's status for a statement without rows. */
export type Send = (sql: string) => Promise<unknown>;

/** Whether this is a pool or a connection, with promises or callbacks. */
export function isMySql2(source: unknown): boolean {
  const { escapeId, execute, format } = Object(source);
  return [escapeId, execute, format].every((method) => typeof method === "function");
}

/** Returns undefined for a pool, and for another driver. */
export function mysqlConnection(source: unknown): MySqlConnection | undefined {
  const { getConnection, promise, connection } = Object(source);
  if (!isMySql2(source) || getConnection) return undefined;
  return promise ? (source as MySqlConnection) : connection;
}

/** The options override the application's, because the default conversion would round a token. */
export function sender(connection: MySqlConnection): Send {
  const query = connection.query.bind(connection);
  const typeCast = (field: { string(encoding: string): string }) => field.string("latin1");
  return (sql) =>
    new Promise((resolve, reject) => {
      query({ sql, rowsAsArray: true, nestTables: false, typeCast }, (error: unknown, result: unknown) =>
        error ? reject(error) : resolve(result),
      );
    });
}

/** Whether a result says that no transaction is open. A row says nothing about that. */
export function showsIdle(result: unknown): boolean {
  const { serverStatus, affectedRows } = Object(result);
  return (
    affectedRows !== undefined && typeof serverStatus === "number" && !(serverStatus & SERVER_STATUS_IN_TRANS)
  );
}

/** Resolves to undefined if the statement fails with one of these error numbers. */
export function tolerating<T>(numbers: number[], result: Promise<T>): Promise<T | undefined> {
  return result.catch((error) => (numbers.includes(error?.errno) ? undefined : Promise.reject(error)));
}
