/** What the block needs from a connection of the `pg` package. */

import type { EventEmitter } from "node:events";
import { connect, type Socket } from "node:net";
import { within } from "../runtime/waiting.js";

const CANCEL_MS = 5000;
const HOLD_MS = 750;
const CANCEL_REQUEST_CODE = 80_877_102;

export interface PgResult {
  readonly rows: unknown[];
}

export interface PgClient extends Pick<EventEmitter, "on" | "off"> {
  query(...parameters: unknown[]): Promise<PgResult>;
  release(destroy: boolean): void;
  end?(): Promise<void> | undefined;
}

/** The JavaScript client. Unlike the native one or a wrapper, it shows the server's messages. */
export interface WireClient extends PgClient, Pick<EventEmitter, "emit"> {
  readonly connection: EventEmitter & { readonly stream: Socket };
  readonly readyForQuery: boolean;
  readonly host: string;
  readonly port: number;
  readonly processID: number;
  readonly secretKey: number;
  /** Older versions lack this. */
  getTransactionStatus?(): string | null;
}

export function isWireClient(client: unknown): client is WireClient {
  const { connection, processID } = Object(client);
  return typeof connection?.prependListener === "function" && typeof processID === "number";
}

/** Whether the client knows, without a round trip, that it is outside a transaction. */
export function isIdle(client: unknown): boolean {
  return isWireClient(client) && client.readyForQuery && client.getTransactionStatus?.() === "I";
}

/**
 * Asks the server to stop the client's running statement. Closing the client would not do that, so the statement would
 * keep its locks. Resolves to false if the request may still arrive, and hit a later statement.
 */
export async function cancelStatement(client: WireClient): Promise<boolean> {
  const { host, port } = client;
  const request = Buffer.alloc(16);
  for (const [index, word] of [16, CANCEL_REQUEST_CODE, client.processID, client.secretKey].entries()) {
    request.writeInt32BE(word | 0, index * 4);
  }
  const { remoteAddress = host, remotePort = port } = client.connection.stream;
  const socket = host.startsWith("/")
    ? connect(`${host}/.s.PGSQL.${port}`)
    : connect(remotePort, remoteAddress);
  // The server's only answer is to close the connection.
  const handled = new Promise<boolean>((resolve) => socket.on("close", (failed) => resolve(!failed)));
  socket.on("error", () => {}).resume();
  socket.write(request);
  return within(CANCEL_MS, handled, () => false).finally(() => socket.destroy());
}

/**
 * Stops reading during a cancel request, so that the client sends no queued statement that the request could hit.
 * Reading goes on after `HOLD_MS` in any case, because the request may never be answered.
 */
export async function holdQueue(client: WireClient, cancel: Promise<boolean>): Promise<void> {
  const { stream } = client.connection;
  if (!stream.readableFlowing) return;
  stream.pause();
  await within(HOLD_MS, cancel, () => false);
  stream.resume();
}

/** Makes the pool close the connection before it has another user. Its current user can go on. */
export function retire(client: WireClient): void {
  const message = "the connection is not reused, because a request to cancel its statement may still arrive";
  // A `pg.Pool` does not listen to a client that is in use. Knex's own pool does, and gives it no `release`.
  const release = client.release?.bind(client);
  if (release) client.release = () => release(true);
  try {
    client.emit("error", new Error(message));
  } catch {
    // The client or its pool throws the error if nobody listens, which would end the process.
  }
}

/** Closes a connection that is unsafe to reuse. Every pool discards a client that has reported an error. */
export function discard(client: WireClient): void {
  const message = "the connection was closed, because its fenced transaction could not be rolled back";
  client.connection.emit("error", new Error(message));
  client.connection.stream.destroy();
}
