/** What connections of `pg` and `mysql2` have in common: callbacks and error events. */

import type { EventEmitter } from "node:events";
import { nextTick } from "../runtime/host.js";

export type Callback = (error: unknown, ...results: unknown[]) => void;
export type Emitter = Pick<EventEmitter, "on" | "off">;

/** Answers a call of `query` in the style in which it was made. */
export function deliver(result: Promise<unknown>, callback?: Callback): Promise<unknown> | undefined {
  if (!callback) return result;
  result.then(
    (value) => nextTick(callback, null, value),
    (error) => nextTick(callback, error),
  );
  return undefined;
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
