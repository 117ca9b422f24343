import { quote, TicketError } from "./core/errors.js";
import { Cluster, type ClusterOptions } from "./net/cluster.js";
import type { Session } from "./net/session.js";
import { RETRY_MS, Retrier, type Retry } from "./retrier.js";
import type { Telemetry } from "./runtime/telemetry.js";
import { within } from "./runtime/waiting.js";

/** A release that its caller does not wait for. */
export interface UnconfirmedRelease {
  readonly retry: Retry;
  readonly limit: number;
  /** Resolves when the release has been answered or has failed. */
  readonly ended: Promise<unknown>;
}

/** What the calls and tickets of one broker share. */
export class Client {
  readonly cluster: Cluster;
  readonly retrier: Retrier;
  readonly telemetry: Telemetry;
  /** Called when the broker begins to close. */
  readonly closeObservers = new Set<() => void>();
  readonly #unconfirmed = new Map<string, Set<UnconfirmedRelease>>();
  #closing: Promise<void> | undefined;
  #closed = false;

  constructor(options: Omit<ClusterOptions, "orphaned">) {
    this.telemetry = options.telemetry;
    this.cluster = new Cluster({
      ...options,
      orphaned: ({ token, key }, domain) => this.discard(token, key, domain),
    });
    this.retrier = new Retrier(this.cluster);
  }

  get closed(): boolean {
    return this.#closed;
  }

  /** Releases a grant that no caller will see. */
  discard(token: bigint, key: string, domain: string | undefined): void {
    this.retrier.submit({
      request: { op: "release", id: token, key },
      domain,
      settle: (result) => result instanceof TicketError && this.warnBlocked(key, result),
    });
  }

  warnBlocked(key: string, error: TicketError): void {
    this.telemetry.log("warn", `${quote(key)} may stay held until its lease ends: ${error.message}`);
  }

  addUnconfirmed(keys: readonly string[], release: UnconfirmedRelease): void {
    for (const key of keys) {
      this.#unconfirmed.set(key, (this.#unconfirmed.get(key) ?? new Set()).add(release));
    }
    release.ended.then(() => {
      for (const key of keys) {
        const open = this.#unconfirmed.get(key);
        if (open?.delete(release) && open.size === 0) this.#unconfirmed.delete(key);
      }
    });
  }

  /**
   * Returns an unconfirmed release that could get an acquire refused, which must therefore wait for it.
   * A request that can queue is safe behind the release on the same session.
   */
  releaseInTheWay(
    keys: readonly string[],
    limit: number,
    queues: boolean,
    session: Session,
  ): UnconfirmedRelease | undefined {
    if (this.#unconfirmed.size === 0) return undefined;
    return keys
      .flatMap((key) => [...(this.#unconfirmed.get(key) ?? [])])
      .find(
        (release) =>
          !release.retry.done && !(queues && release.limit === limit && release.retry.isOn(session)),
      );
  }

  close(): Promise<void> {
    this.#closed = true;
    this.#closing ??= this.#close();
    return this.#closing;
  }

  async #close(): Promise<void> {
    for (const observer of [...this.closeObservers]) observer();
    await within(RETRY_MS, this.retrier.drain(), () => {});
    this.retrier.stop();
    this.cluster.stop();
  }
}
