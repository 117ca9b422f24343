import { debuglog } from "node:util";
import { messageOf } from "../core/errors.js";
import { now } from "./clock.js";

/** `console`, pino and winston all fit. */
export interface Logger {
  info(message: string): unknown;
  warn(message: string): unknown;
}

/** Something to count or time. The reference lists the `detail` and `durationMs` of each kind. */
export interface BrokerEvent {
  readonly kind:
    | "asked"
    | "acquired"
    | "failed"
    | "extended"
    | "lost"
    | "ended"
    | "session_opened"
    | "session_ended";
  /** Empty for sessions. */
  readonly key: string;
  readonly detail: string;
  readonly durationMs: number;
}

const QUEUE_MAX = 10_000;
const SLICE_MS = 2;
const debug = debuglog("ticketing");
const DEBUG_LOGGER: Logger = { info: (line) => debug("%s", line), warn: (line) => debug("%s", line) };

/** Calls the application's logger and hook later, in short slices, so that requests and replies go first. */
export class Telemetry {
  readonly #logger: Logger;
  readonly #onEvent: ((event: BrokerEvent) => unknown) | undefined;
  readonly #queue: (() => unknown)[] = [];
  #dropped = 0;
  #scheduled = false;
  #failureLogged = false;

  constructor(logger: Logger | undefined, onEvent: ((event: BrokerEvent) => unknown) | undefined) {
    this.#logger = logger ?? DEBUG_LOGGER;
    this.#onEvent = onEvent;
  }

  log(level: keyof Logger, message: string): void {
    this.#enqueue(() => this.#logger[level](`ticketing: ${message}`));
  }

  emit(kind: BrokerEvent["kind"], key: string, detail = "", durationMs = 0): void {
    const onEvent = this.#onEvent;
    if (onEvent) this.#enqueue(() => onEvent({ kind, key, detail, durationMs }));
  }

  #enqueue(call: () => unknown): void {
    if (this.#queue.length < QUEUE_MAX) this.#queue.push(call);
    else this.#dropped++;
    if (!this.#scheduled) setImmediate(() => this.#deliver());
    this.#scheduled = true;
  }

  #deliver(): void {
    const end = now() + SLICE_MS;
    do {
      try {
        const result = this.#queue.shift()?.();
        if (result instanceof Promise) result.catch((error) => this.#failed(error));
      } catch (error) {
        this.#failed(error);
      }
    } while (this.#queue.length > 0 && now() < end);
    this.#scheduled = this.#queue.length > 0;
    if (this.#scheduled) {
      setImmediate(() => this.#deliver());
    } else if (this.#dropped > 0) {
      this.log("warn", `dropped ${this.#dropped} events and log lines; make onEvent and the logger faster`);
      this.#dropped = 0;
    }
  }

  #failed(error: unknown): void {
    // Only once, because the logger itself may be what fails.
    if (!this.#failureLogged) this.log("warn", `onEvent or the logger threw: ${messageOf(error)}`);
    this.#failureLogged = true;
  }
}
