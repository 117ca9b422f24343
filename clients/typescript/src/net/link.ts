import type { Address } from "../core/address.js";
import { Backoff } from "../core/backoff.js";
import { messageOf, TicketError } from "../core/errors.js";
import { Alarm } from "../runtime/alarms.js";
import { now } from "../runtime/clock.js";
import { inBackground } from "../runtime/host.js";
import type { Access } from "./access.js";
import { type Connection, dial } from "./dial.js";
import type { Resolver } from "./resolver.js";
import type { Session } from "./session.js";

const TOKEN_WITHHELD =
  "the cluster needs a client token (auth_failed), but `ticketing run` removed TICKETING_TOKEN from this job's " +
  "environment; add --pass-token to that command";

export interface LinkEvents {
  /** The settings have been read again. */
  refreshed(): void;
  /** The current dial has its settings and IP addresses, or its name look-up has failed. */
  prepared(link: Link): void;
  connected(link: Link, connection: Connection): void;
  failed(link: Link, error: TicketError): void;
}

export const BACKOFF_MAX_MS = 3200;
const STABLE_MS = 1000;
/** A slow disk must not delay the dial that saves a lease. */
const REFRESH_MS = 250;
const REFRESH_AFTER_REFUSAL_MS = 3000;

/** Keeps one session open to an address, and dials a replacement while that session is in doubt. */
export class Link {
  session: Session | undefined;
  /** The nodes that this address has led to: the last two are enough to recognise a load balancer. */
  nodes: readonly string[] = [];
  dialledAt = -Infinity;
  /** When a dial last succeeded or failed. */
  triedAt = -Infinity;
  /** When a dial last failed. */
  failedAt = -Infinity;
  preparing = false;
  /** What the current dial waits for, if that may explain why a call fails. */
  pending: string | undefined;
  #dialling: AbortController | undefined;
  #stopped = false;
  readonly #backoff = new Backoff(100, BACKOFF_MAX_MS);
  readonly #retry = new Alarm(() => this.maintain(now()));

  constructor(
    readonly address: Address,
    private readonly resolver: Resolver,
    private readonly access: Access,
    private readonly events: LinkEvents,
  ) {}

  get dialling(): boolean {
    return this.#dialling !== undefined;
  }

  /** Dials if the link lacks a trustworthy session, unless it is backing off. */
  maintain(time: number): void {
    if (!this.session || this.session.inDoubt(time)) this.redial();
  }

  /** Like `maintain`, but ends the back-off. */
  hurry(): void {
    this.#retry.clear();
    this.maintain(now());
  }

  redial(): void {
    if (this.#dialling || this.#stopped || this.#retry.isSet) return;
    inBackground(() => this.#dial());
  }

  #dial(): void {
    this.#dialling = new AbortController();
    this.dialledAt = now();
    this.#connect(this.#dialling.signal).then(
      (connection) => {
        this.#finishDial();
        if (this.#stopped) connection.socket.destroy();
        else this.events.connected(this, connection);
      },
      (cause) => {
        this.#finishDial();
        this.fail(cause instanceof TicketError ? cause : new TicketError("not_connected", messageOf(cause)));
      },
    );
  }

  /** Makes `session` the link's own, and returns the one before it. */
  attach(session: Session): Session | undefined {
    const old = this.session;
    this.session = session;
    const { node } = session;
    if (!this.nodes.includes(node)) this.nodes = [...this.nodes.slice(-1), node];
    if (old) this.#backoff.reset(); // It might have lasted, however short it was.
    return old;
  }

  detach(session: Session): void {
    if (this.session !== session) return;
    this.session = undefined;
    if (now() - session.openedAt >= STABLE_MS) this.#backoff.reset();
    if (!this.#dialling) this.#backOff();
  }

  fail(error: TicketError): void {
    if (this.#stopped) return;
    this.failedAt = now();
    this.#backOff();
    this.events.failed(this, error);
  }

  stop(): void {
    this.#stopped = true;
    this.#retry.clear();
    this.#dialling?.abort();
  }

  #backOff(): void {
    if (!this.#stopped) this.#retry.set(now() + this.#backoff.next());
  }

  #finishDial(): void {
    this.#dialling = undefined;
    this.triedAt = now();
  }

  async #connect(signal: AbortSignal): Promise<Connection> {
    const { access } = this;
    const ips = await this.#prepare(signal);
    const { token, tls } = access;
    const { expected } = access.identity;
    try {
      return await this.#authenticate(ips, signal);
    } catch (error) {
      if (!(error instanceof TicketError) || error.kind === "not_connected") throw error;
      // A refusal fails the caller's requests, so it counts only if the files really have nothing newer.
      await access.refresh(REFRESH_AFTER_REFUSAL_MS);
      if (access.tls === tls && access.token === token && access.identity.expected === expected) throw error;
      return this.#authenticate(ips, signal);
    }
  }

  async #prepare(signal: AbortSignal): Promise<string[]> {
    this.preparing = true;
    try {
      await this.access.refresh(REFRESH_MS);
      signal.throwIfAborted();
      this.events.refreshed();
      return await this.resolver.resolve();
    } finally {
      this.preparing = false;
      this.events.prepared(this);
    }
  }

  async #authenticate(ips: readonly string[], signal: AbortSignal): Promise<Connection> {
    const { token } = this.access;
    const pending = (reason: string | undefined) => {
      this.pending = reason;
    };
    try {
      return await dial(this.address, ips, this.access, signal, pending);
    } catch (error) {
      const rejected = error instanceof TicketError && error.kind === "auth";
      throw rejected && !token && process.env.TICKETING_WITHHELD
        ? new TicketError("auth", TOKEN_WITHHELD)
        : error;
    }
  }
}
