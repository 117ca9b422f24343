/** What connections of `pg` and `mysql2` have in common: calls of `query` and error events. */

import type { EventEmitter } from "node:events";
import { nextTick } from "../runtime/host.js";

type Callback = (error: unknown, ...results: unknown[]) => void;
export type Emitter = Pick<EventEmitter, "on" | "off">;

/** One call of a connection's `query` method, which a guard may answer in the driver's place. */
export class Call {
  readonly sql: string;
  readonly callback: Callback | undefined;
  /** The caller of a cursor or stream expects neither a promise nor a callback. */
  readonly streams: boolean;

  constructor(connection: object, parameters: unknown[]) {
    const { text, sql, submit, callback } = Object(parameters[0]);
    this.sql = String(text ?? sql ?? parameters[0]);
    this.callback = [...parameters, callback].find((one): one is Callback => typeof one === "function");
    this.streams = Boolean(submit) || (!this.callback && "promise" in connection);
  }

  /** Answers in the style in which the call was made. */
  deliver(result: Promise<unknown>): Promise<unknown> | undefined {
    const { callback } = this;
    if (!callback) return result;
    result.then(
      (value) => nextTick(callback, null, value),
      (error) => nextTick(callback, error),
    );
    return undefined;
  }

  refuse(error: unknown): Promise<unknown> | undefined {
    if (this.streams) throw error;
    return this.deliver(Promise.reject(error));
  }
}

/** Without a listener, a driver ends the process when the idle timeout closes a connection. The next statement fails anyway. */
export class ConnectionErrors {
  /** Why the connection broke. Later errors only say that it has. */
  first: Error | undefined;
  readonly note = (error: Error): void => {
    this.first ??= error;
  };

  constructor(private readonly client: Emitter) {
    client.on("error", this.note);
  }

  /** A broken connection keeps its listener, because it can report further errors while it closes. */
  stop(): void {
    if (!this.first) this.client.off("error", this.note);
  }
}
