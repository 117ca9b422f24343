import { AsyncResource } from "node:async_hooks";
import { debuglog } from "node:util";
import { messageOf, quote, type TicketError } from "../core/errors.js";
import { now } from "./clock.js";
import { inBackground, setImmediate, wallMs } from "./host.js";
import { within } from "./waiting.js";

/** `console`, pino and winston all fit. */
export interface Logger {
  info(message: string): unknown;
  warn(message: string): unknown;
}

/**
 * Something to count or time. docs/reference/telemetry.md lists the `detail` and duration of each kind.
 *
 * In this library, a ticket is never `collected`, and `extended` and `ended` can name any error kind. The further kind
 * `lost` reports a lost lease, with the time held.
 */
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

/** What `onEvent` receives. */
export interface DetailedEvent extends BrokerEvent {
  /** All keys of the call. Empty for sessions. */
  readonly keys: readonly string[];
  /** How many permits the call asks for: 1 unless it is weighted. A broker always sets it. */
  readonly weight?: number;
  /** When it happened, in milliseconds since 1970. The hook runs later. */
  readonly time: number;
  /** For `failed`: the error's `unavailable`. */
  readonly unavailable: boolean;
  /** True for the first `lost` or `ended` of a ticket, which can have several. Use it to count each hold once. */
  readonly endsHold: boolean;
}

type Hook = (event: DetailedEvent) => unknown;
type Flags = Partial<Pick<DetailedEvent, "unavailable" | "endsHold" | "weight">>;

const QUEUE_MAX = 10_000;
/** A lease lasts a second at least, so nobody means a shorter one than this. */
const PLAUSIBLE_MS = 100;
const SLICE_MS = 2;
const FLUSH_MS = 1000;
const debug = debuglog("ticketing");
const DEBUG_LOGGER: Logger = { info: (line) => debug("%s", line), warn: (line) => debug("%s", line) };

/** Reports the events and log lines of one call and its ticket, in the async context in which the call was made. */
export class Reporter {
  readonly #context: AsyncResource | undefined;

  constructor(
    readonly telemetry: Telemetry,
    private readonly keys: readonly string[],
    private readonly weight = 1,
  ) {
    if (telemetry.observed) this.#context = new AsyncResource("ticketing.call");
  }

  warn(message: string): void {
    this.telemetry.log("warn", message, this.#context);
  }

  warnAlways(message: string): void {
    this.telemetry.warnAlways(message, this.#context);
  }

  /** A release or cancel has failed. */
  warnBlocked(error: TicketError): void {
    this.warn(`${quote(this.keys[0])} may stay held until its lease ends: ${error.message}`);
  }

  emit(kind: BrokerEvent["kind"], detail = "", durationMs = 0, flags?: Flags): void {
    if (!this.telemetry.observed) return;
    this.telemetry.emit(
      kind,
      this.keys,
      detail,
      durationMs,
      { ...flags, weight: this.weight },
      this.#context,
    );
  }
}

/** Calls the application's logger and hook later, in short slices, so that requests and replies go first. */
export class Telemetry {
  /** Whether the application has given a logger or a hook. */
  readonly observed: boolean;
  readonly hasLogger: boolean;
  readonly #logger: Logger;
  readonly #onEvent: Hook | undefined;
  readonly #queue: (() => unknown)[] = [];
  /** The promises that the hook or the logger has returned, until they settle. */
  readonly #running = new Set<Promise<unknown>>();
  #dropped = 0;
  #scheduled = false;
  #failureLogged = false;
  #warnedOfUnit = false;

  constructor(logger: Logger | undefined, onEvent: Hook | undefined) {
    this.hasLogger = logger !== undefined;
    this.observed = this.hasLogger || onEvent !== undefined;
    this.#logger = logger ?? DEBUG_LOGGER;
    this.#onEvent = onEvent;
  }

  log(level: keyof Logger, message: string, context?: AsyncResource): void {
    this.#enqueue(() => this.#logger[level](`ticketing: ${message}`), context);
  }

  /** Reports a mistake or error of the application that no call can reject with. It must show even without a logger. */
  warnAlways(message: string, context?: AsyncResource): void {
    if (this.hasLogger) this.log("warn", message, context);
    else process.emitWarning(message, "TicketingWarning");
  }

  /** Warns once about seconds in place of milliseconds. An error would break the programs that work with this mistake. */
  checkUnits(options: { leaseMs?: number | undefined; autoExtendMs?: number | undefined }): void {
    this.#checkUnit("leaseMs", options.leaseMs);
    this.#checkUnit("autoExtendMs", options.autoExtendMs);
  }

  #checkUnit(name: string, ms = Infinity): void {
    if (this.#warnedOfUnit || !(ms > 0 && ms < PLAUSIBLE_MS)) return;
    this.#warnedOfUnit = true;
    const remedy = `for ${ms} s, write ${name}: ${ms * 1000}`;
    this.warnAlways(
      `${name}: ${ms} is in milliseconds, so the lock may end much earlier than you intend; ${remedy}`,
    );
  }

  emit(
    kind: BrokerEvent["kind"],
    keys: readonly string[],
    detail = "",
    durationMs = 0,
    flags?: Flags,
    context?: AsyncResource,
  ): void {
    const onEvent = this.#onEvent;
    if (!onEvent) return;
    const { unavailable = false, endsHold = false, weight = 1 } = flags ?? {};
    const event = {
      kind,
      key: keys[0] ?? "",
      keys,
      weight,
      detail,
      durationMs,
      time: wallMs(),
      unavailable,
      endsHold,
    };
    this.#enqueue(() => onEvent(event), context);
  }

  /** Waits a second at most for the hook and the logger, so that the process can exit without losing their input. */
  async flush(): Promise<void> {
    const end = now() + FLUSH_MS;
    do await new Promise((resolve) => setImmediate(resolve));
    while (this.#scheduled && now() < end);
    if (this.#queue.length > 0) {
      const message = `${this.#queue.length} events and log lines are still queued; make onEvent and the logger faster`;
      this.#call(() => this.#logger.warn(`ticketing: ${message}`));
    }
    await within<unknown>(end - now(), Promise.all(this.#running), () => {});
  }

  #enqueue(call: () => unknown, context: AsyncResource | undefined): void {
    if (this.#queue.length < QUEUE_MAX)
      this.#queue.push(context ? () => context.runInAsyncScope(call) : call);
    else this.#dropped++;
    if (!this.#scheduled) inBackground(() => setImmediate(() => this.#deliver()));
    this.#scheduled = true;
  }

  #deliver(): void {
    const end = now() + SLICE_MS;
    do this.#call(this.#queue.shift());
    while (this.#queue.length > 0 && now() < end);
    this.#scheduled = this.#queue.length > 0;
    if (this.#scheduled) {
      setImmediate(() => this.#deliver());
    } else if (this.#dropped > 0) {
      this.log("warn", `dropped ${this.#dropped} events and log lines; make onEvent and the logger faster`);
      this.#dropped = 0;
    }
  }

  #call(receiver: (() => unknown) | undefined): void {
    try {
      const result = receiver?.();
      if (!result) return;
      const running: Promise<unknown> = Promise.resolve(result)
        .catch((error) => this.#failed(error))
        .then(() => this.#running.delete(running));
      if (this.#running.size < QUEUE_MAX) this.#running.add(running);
    } catch (error) {
      this.#failed(error);
    }
  }

  #failed(error: unknown): void {
    // Only once, because the logger itself may be what fails.
    if (!this.#failureLogged) this.log("warn", `onEvent or the logger threw: ${messageOf(error)}`);
    this.#failureLogged = true;
  }
}
