import type { Grant } from "../core/decoder.js";
import { type Domain, isFarAhead, judgeDomain } from "../core/domain.js";
import { brokerClosed, TicketError } from "../core/errors.js";
import { OtherClusterError } from "../core/identity.js";
import { Alarm, freezes, noticeFreeze } from "../runtime/alarms.js";
import { now } from "../runtime/clock.js";
import { wallMs } from "../runtime/host.js";
import type { Telemetry } from "../runtime/telemetry.js";
import type { Access } from "./access.js";
import { Backlog } from "./backlog.js";
import type { Connection } from "./dial.js";
import type { Link } from "./link.js";
import { leadsTo, Pool } from "./pool.js";
import { Session, type SessionEvents } from "./session.js";

export interface ClusterOptions {
  readonly access: Access;
  readonly hello: Buffer;
  readonly allowFutureDomain: boolean;
  readonly telemetry: Telemetry;
  /** Releases a grant that nobody waits for. */
  orphaned(grant: Grant, domain: string | undefined): void;
}

/** Tracks the domain and its leader, and chooses the session for each request. */
export class Cluster {
  readonly backlog = new Backlog();
  /** Called in order of subscription whenever a waiting request may be able to go on. */
  readonly observers = new Set<() => void>();
  /** Called with the cause when every grant is gone, because the broker follows another domain. */
  readonly domainObservers = new Set<(cause: string) => void>();
  readonly #pool: Pool;
  readonly #sessions = new Map<Session, Link>();
  readonly #sessionEvents: SessionEvents;
  readonly #searchEnd = new Alarm(() => this.#update());
  /** Whether the search has ended without a leader, which is still missing. */
  #searchFailed = false;
  #domain: Domain | undefined;
  #leader: string | undefined;
  /** The session with the leader. It changes rarely, so that a caller's requests stay in order. */
  #route: Session | undefined;
  #refusal: TicketError | undefined;
  /** When a call last failed as unavailable, and when an earlier session with the leader last delivered bytes. */
  #outageAt = -Infinity;
  #heardAt = -Infinity;
  #turn = 0;
  #notifying = false;
  #stale = false;
  #stopped = false;

  constructor(private readonly options: ClusterOptions) {
    this.#sessionEvents = {
      namedLeader: (session, leader) => {
        // A node sends a hint only after an election, so even the former leader is worth a fast search.
        this.#pool.endSearch();
        this.#hear(session, leader);
        this.#update();
      },
      listedMembers: (session) => {
        // The leader's list is the best. A follower may have missed a change.
        if (this.leads(session) || !this.#inDomain().some((other) => this.leads(other))) {
          this.#learnMembers(session);
        }
        if (!this.#route) this.#update();
      },
      notLeader: (session) => {
        // Every waiter gets this reply, and an update visits every waiter, so only the first may cause one.
        const led = this.leads(session);
        if (led) this.#pool.startHandover(session.node, now());
        this.#depose(session);
        if (led) this.#update();
      },
      resigned: (session) => this.leads(session) && this.#pool.startHandover(session.node, now()),
      orphaned: (session, grant) => options.orphaned(grant, session.domain?.text),
      windowOpened: () => this.backlog.windowOpened(now()),
      doubtChanged: () => this.#update(),
      closed: (session, reason) => this.#closed(session, reason),
    };
    this.#pool = new Pool(options.access, {
      connected: (link, connection) => this.#connected(link, connection),
      failed: (link, error) => this.#failed(link, error),
      changed: () => this.#update(),
    });
    options.access.onNewId = () => {
      for (const session of [...this.#sessions.keys()]) {
        if (options.access.identity.isForeign(session.clusterId)) {
          session.fail("the configuration describes a rebuilt cluster now");
        }
      }
    };
  }

  get domain(): string | undefined {
    return this.#domain?.text;
  }

  /** The error for every call while the cluster refuses this broker. */
  get refusal(): TicketError | undefined {
    return this.#refusal;
  }

  /**
   * The session with the leader, unless there is none or it is in doubt.
   *
   * Work that blocks the event loop again and again renews the doubt for ever. A call that has waited through a
   * whole freeze therefore accepts a session that has delivered bytes since, because they are newer than the call.
   *
   * @param freezesBefore The number of freezes before the call began.
   */
  leaderSession(time: number, freezesBefore = Infinity): Session | undefined {
    if (this.#route?.inDoubt(time)) this.#update();
    if (this.#route || freezes.count <= freezesBefore) return this.#route;
    return this.#inDomain().findLast((session) => this.leads(session) && !session.isQuiet(time));
  }

  /** A session with the leader, even one in doubt. */
  lastResort(time: number): Session | undefined {
    return this.leaderSession(time) ?? this.#inDomain().findLast((session) => this.leads(session));
  }

  /** Whether a wait that started at `began` lacks the leader only because a handshake was frozen. */
  awaitsProof(began: number): boolean {
    return this.#inDomain().some((session) => this.leads(session) && session.lackedOnlyProof(began));
  }

  /** Like `leaderSession`, but while no leader is known the nodes take turns, because one of them may lead. */
  anySession(time: number, freezesBefore: number): Session | undefined {
    if (this.#leader !== undefined) return this.leaderSession(time, freezesBefore);
    const usable = this.#inDomain().filter((session) => !session.inDoubt(time));
    return usable[this.#turn++ % usable.length];
  }

  leads(session: Session): boolean {
    return session.node === this.#leader;
  }

  /** A grant proves that its node leads, even if no node has said so yet. */
  granted(session: Session): void {
    if (this.#leader === undefined) this.#sessionEvents.namedLeader(session, session.node);
  }

  /** A request sent at `sentAt` is overdue. Whatever broke its connection may have broken the node's others too. */
  overdue(session: Session, sentAt: number): void {
    if (!session.open) return;
    const suspects = [...this.#sessions.keys()].filter(
      (other) => other.node === session.node && other.openedAt <= sentAt && !other.overdue,
    );
    for (const suspect of suspects) suspect.markOverdue();
    // Thousands of requests can be overdue together, and an update visits all of them.
    if (suspects.length > 0) this.#update();
  }

  /** Until when a try-acquire waits for a connection to the leader. */
  graceEnd(time: number): number {
    noticeFreeze(time);
    this.#pool.startGrace(freezes.endedAt);
    return this.#pool.graceEnd(this.#leaderNamed());
  }

  /** Until when a try-acquire that a handover has cut off waits for a leader to confirm its cancel. */
  successorDue(time: number): number {
    return this.#pool.noSuccessor() && !this.#leaderNamed() ? -Infinity : this.graceEnd(time);
  }

  #leaderNamed(): boolean {
    return this.#inDomain().some((session) => session.hint !== undefined);
  }

  /** Whether a session has ended in a planned change of leader. */
  handedOn(session: Session): boolean {
    const { farewell } = session;
    if (farewell === "shutting_down") return this.#leader !== undefined && !this.leads(session);
    return farewell === "moved" || farewell === "no_leader";
  }

  /** A call is about to fail as unavailable. */
  noteOutage(): void {
    this.#outageAt = now();
  }

  /** Whether a call has reported an outage since the leader last spoke, or a try-acquire would report one now. */
  inOutage(time: number): boolean {
    const leader = this.leaderSession(time);
    if (this.#outageAt > Math.max(this.#heardAt, leader?.readAt ?? -Infinity)) return true;
    return !leader && time >= this.graceEnd(time);
  }

  /** Says why no request reaches the leader, for an error message. */
  explain(): string {
    const failures = [...this.#pool.failures].map(([address, error]) => `${address}: ${error.message}`);
    const foreign = [...this.#sessions].filter(([session]) => !this.#isInDomain(session));
    // A session shows that the TLS setting is right.
    const pending = this.#pool.links
      .filter(
        ({ address, pending }) =>
          pending && this.#sessions.size === 0 && !this.#pool.failures.has(address.text),
      )
      .map(({ address, pending }) => `${address.text}: ${pending}`);
    const details = [
      ...failures,
      ...new Set(pending),
      ...foreign.map(([, link]) => `${link.address.text}: not in the cluster's domain`),
    ];
    let summary = `the leader ${this.#leader} ${this.#route ? "did not answer" : "is not reachable"}`;
    if (this.#leader === undefined) {
      summary = this.#sessions.size > 0 ? "no node knows a leader" : "no node is reachable";
    }
    return `${summary}${details.length > 0 ? ` (${details.join("; ")})` : ""}; run \`ticketing doctor\``;
  }

  flush(): void {
    for (const session of this.#sessions.keys()) session.flush();
  }

  stop(): void {
    this.#stopped = true;
    this.#route = undefined;
    this.#searchEnd.clear();
    this.#pool.stop();
    for (const session of [...this.#sessions.keys()]) session.close(brokerClosed());
  }

  #isInDomain({ domain }: Session): boolean {
    return domain !== undefined && (!this.#domain || domain.text === this.#domain.text);
  }

  #inDomain(): Session[] {
    return [...this.#sessions.keys()].filter((session) => this.#isInDomain(session));
  }

  #connected(link: Link, connection: Connection): void {
    const { identity } = this.options.access;
    const objection = this.#objection(link, connection);
    if (!objection) identity.acceptNode(connection.banner.clusterId, connection.token);
    const needless = link.session !== undefined && this.#isBetter(link.session, connection);
    if (objection || needless) {
      connection.socket.destroy();
      if (objection) link.fail(objection);
      return;
    }
    const session = new Session(connection, this.options.hello, this.#sessionEvents);
    this.#sessions.set(session, link);
    identity.connected = true;
    identity.learn(session.node);
    this.#pool.failures.delete(link.address.text);
    this.options.telemetry.emit("session_opened", [], link.address.text);
    const old = link.attach(session);
    if (connection.leader === undefined) this.#depose(session);
    else this.#hear(session, connection.leader);
    old?.retire();
    this.#update();
  }

  #isBetter(old: Session, { banner, leader }: Connection): boolean {
    // The old session may have recovered, or turned out to lead, while its replacement was dialled.
    if (old === this.leaderSession(now())) return true;
    // A load balancer can send the replacement to a follower. Extensions still need the last session with the leader.
    const isLast = this.#inDomain().every((session) => this.leads(session) === (session === old));
    return isLast && this.leads(old) && !old.overdue && leader === old.node && banner.node !== old.node;
  }

  #objection(link: Link, { banner: { domain, clusterId }, token }: Connection): TicketError | undefined {
    const { identity } = this.options.access;
    if (domain && !this.options.allowFutureDomain && isFarAhead(domain, wallMs())) {
      const problem = `its domain ${domain.text} is dated over 60 days ahead`;
      return new TicketError("protocol", `${problem}; correct the clocks, or set allowFutureDomain`);
    }
    // Another handshake may have set the expected ID since this one's banner.
    const foreign = identity.objectionToNode(clusterId, token);
    if (foreign) return new OtherClusterError(foreign);
    if (identity.isOwn(clusterId)) return undefined;
    const strayed = this.#pool.unverified.has(link) && domain?.text !== this.domain;
    return strayed ? new TicketError("protocol", "it belongs to another cluster") : undefined;
  }

  #failed(link: Link, error: TicketError): void {
    this.#record(link, error);
    if (leadsTo(link, this.#leader) && !this.#route) this.#reconsider(this.#leader);
    this.#update();
  }

  #closed(session: Session, reason: TicketError): void {
    const link = this.#sessions.get(session) as Link;
    this.#sessions.delete(session);
    this.options.access.identity.connected = this.#sessions.size > 0;
    this.options.telemetry.emit("session_ended", [], link.address.text, now() - session.openedAt);
    if (link.session === session) {
      link.detach(session);
      // After a rotation, client.toml may hold a newer token already. Only the next dial can show a refusal.
      const failure = reason.kind === "auth" ? new TicketError("not_connected", reason.message) : reason;
      if (reason.kind !== "closed") this.#record(link, failure);
    }
    if (this.leads(session) && !this.#inDomain().some((other) => this.leads(other))) {
      this.#reconsider(this.#leader);
    }
    this.#update();
  }

  #record({ address, session }: Link, error: TicketError): void {
    const { failures } = this.#pool;
    if (failures.get(address.text)?.message !== error.message) {
      // A search behind a load balancer often meets a node that is down.
      const level = session && !session.inDoubt(now()) ? "info" : "warn";
      this.options.telemetry.log(level, `the connection to ${address.text} failed: ${error.message}`);
    }
    failures.set(address.text, error);
  }

  /** Acts on a node's word about who leads. */
  #hear(session: Session, leader: string): void {
    const { domain } = session;
    if (!domain) {
      session.fail("the node has joined a cluster, and only a new banner names its domain");
      return;
    }
    const verdict = judgeDomain(this.#domain, domain);
    if (verdict === "refuse") {
      session.close(
        new TicketError("protocol", `its domain ${domain.text} conflicts with ${this.domain}; check addrs`),
      );
    } else if (verdict !== "ignore") {
      session.hint = { leader, at: now() };
      if (verdict === "follow") this.#follow(domain);
      this.#setLeader(leader, session);
    }
  }

  #follow(domain: Domain): void {
    const old = this.#domain;
    this.#domain = domain;
    this.#leader = undefined;
    if (old) {
      this.options.telemetry.log(
        "warn",
        `the domain changed to ${domain.text}, so all earlier tickets are lost`,
      );
    }
    for (const observer of [...this.domainObservers]) {
      observer("the cluster started a new domain, which holds none of the earlier locks");
    }
    for (const session of [...this.#sessions.keys()]) {
      if (session.domain && !this.#isInDomain(session)) session.fail("the broker follows another domain now");
    }
  }

  #setLeader(leader: string, source: Session): void {
    if (leader === this.#leader) return;
    this.#leader = leader;
    this.options.access.identity.learn(leader);
    for (const session of this.#sessions.keys()) if (this.leads(session)) this.#learnMembers(session);
    this.options.telemetry.log("info", `the leader is ${leader}`);
    const link = this.#sessions.get(source);
    if (link && source.node !== leader) this.#pool.follow(leader, link);
    this.#update();
    for (const session of this.#inDomain()) {
      for (const caller of session.acquires()) caller.leaderChanged(!this.leads(session));
    }
  }

  #learnMembers(session: Session): void {
    const link = this.#sessions.get(session);
    if (link && this.#isInDomain(session)) this.#pool.learnMembers(session, link);
  }

  /** Acts on a node's word that it does not lead. */
  #depose(session: Session): void {
    if (!this.#isInDomain(session)) return;
    for (const other of this.#inDomain()) {
      if (other.node === session.node && other.hint?.leader === session.node) other.hint = undefined;
    }
    if (!this.leads(session)) return;
    this.#leader = undefined;
    this.#reconsider(session.node);
  }

  /** Returns to the newest hint for another node. No node repeats a hint, so a stale one must not be the last word. */
  #reconsider(unusable: string | undefined): void {
    const [source] = this.#inDomain()
      .filter(({ hint }) => hint && hint.leader !== unusable)
      .sort((one, other) => (other.hint?.at ?? 0) - (one.hint?.at ?? 0));
    if (source?.hint) this.#setLeader(source.hint.leader, source);
  }

  #update(): void {
    if (this.#stopped) return;
    const time = now();
    const usable = (session: Session) =>
      session.open && this.leads(session) && this.#isInDomain(session) && !session.inDoubt(time);
    const old = this.#route;
    if (!old || !usable(old)) this.#route = [...this.#sessions.keys()].findLast(usable);
    if (old && !this.#route) this.#pool.startGrace(time);
    if (old && old !== this.#route) this.#heardAt = Math.max(this.#heardAt, old.readAt);
    if (this.#route) {
      this.#pool.endSearch();
      this.#pool.endHandover();
    } else {
      this.#pool.search(this.#leader);
    }
    this.#seekMembers(time);
    this.#pool.maintain(time, this.#leader);
    this.#refusal = this.#sessions.size === 0 ? this.#pool.refusal() : undefined;
    this.#notify();
  }

  /** The members come last, so that a load balancer that works stays in use. */
  #seekMembers(time: number): void {
    this.#searchEnd.clear();
    if (this.#route) {
      this.#searchFailed = false;
      this.#pool.releaseMembers();
    } else if (!this.#searchFailed && this.options.access.identity.members.length > 0) {
      const end = this.graceEnd(time);
      this.#searchFailed = time >= end;
      if (!this.#searchFailed && end < Infinity) this.#searchEnd.set(end);
    }
    if (this.#searchFailed) this.#pool.dialMembers(this.#leader);
  }

  /** An observer can cause another update. That one is announced after the current round. */
  #notify(): void {
    this.#stale = true;
    if (this.#notifying) return;
    this.#notifying = true;
    try {
      while (this.#stale) {
        this.#stale = false;
        for (const observer of [...this.observers]) observer();
        this.backlog.resume();
      }
    } finally {
      this.#notifying = false;
    }
  }
}
