import { type Address, isLoopback, parseAddress } from "../core/address.js";
import { jittered } from "../core/backoff.js";
import type { TicketError } from "../core/errors.js";
import { stopping } from "../core/handshake.js";
import { OtherClusterError } from "../core/identity.js";
import { refusal } from "../core/refusal.js";
import { Alarm } from "../runtime/alarms.js";
import { now } from "../runtime/clock.js";
import type { Access } from "./access.js";
import type { Connection } from "./dial.js";
import { BACKOFF_MAX_MS, Link, type LinkEvents } from "./link.js";
import { Resolver } from "./resolver.js";
import type { Session } from "./session.js";

export interface PoolEvents {
  connected(link: Link, connection: Connection): void;
  failed(link: Link, error: TicketError): void;
  /** Something that a waiting try-acquire depends on has changed. */
  changed(): void;
}

const UNLISTED_MAX = 8;
/** For how long a try-acquire waits for a session with the leader. */
export const SEARCH_MS = 3000;
/** For how long a try-acquire follows a planned change of leader. */
export const HANDOVER_MS = 1000;
const FAST_SEARCHES = 20;
const SLOW_SEARCHES = 5;

/** Decides which addresses to dial: the configured ones, hinted ones, a load balancer again, and at last the members. */
export class Pool {
  links: readonly Link[] = [];
  /** The last failure of each address. An open session clears it. */
  readonly failures = new Map<string, TicketError>();
  /** Links that only an unverified hint recommends. Behind a tunnel they can lead to another cluster. */
  readonly unverified = new WeakSet<Link>();
  /** Links that exist only because the search has ended without a leader. They do not prolong that search. */
  readonly #memberLinks = new Set<Link>();
  /** Whether the node that listed the members was reached over loopback. */
  #listedOnLoopback = false;
  readonly #search = new Alarm(() => this.#searchOnce());
  readonly #linkEvents: LinkEvents;
  #sought: string | undefined;
  #searches = 0;
  #graceFrom = now();
  #graceEnd = this.#graceFrom + SEARCH_MS;
  /** A planned change of leader. Only the old leader's own word begins one, so a crash fails a try-acquire no later. */
  #handover: { readonly from: string; readonly at: number } | undefined;

  constructor(
    private readonly access: Access,
    events: PoolEvents,
  ) {
    this.#linkEvents = {
      connected: events.connected,
      failed: events.failed,
      refreshed: () => this.#addConfigured(),
      prepared: (link) => {
        // Neither a look-up nor a program that blocks its event loop at start-up uses up the time for connecting.
        const tookMs = now() - link.dialledAt;
        if (this.#delaysGrace(link)) {
          this.#graceEnd = Math.max(this.#graceEnd, this.#graceFrom + SEARCH_MS + tookMs);
        }
        events.changed();
      },
    };
    this.#addConfigured();
  }

  /** Dials where a session is missing or in doubt, and forgets unlisted addresses that have no more use. */
  maintain(time: number, leader: string | undefined): void {
    for (const link of this.links) {
      if (!link.session && !link.dialling && !this.#isWanted(link, leader)) this.#remove(link);
      else link.maintain(time);
    }
  }

  /** Connects to the leader that the node behind `source` has named, if that is safe. */
  follow(leader: string, source: Link): void {
    const known = this.links.filter((link) => leadsTo(link, leader));
    for (const link of known) link.hurry();
    const address = parseAddress(leader);
    if (address && known.length === 0 && this.#mayDial(address, isLoopback(source.address))) {
      this.#addHinted(address, leader);
    }
  }

  /** Takes the list of members from the node behind `source`. */
  learnMembers({ clusterId, members }: Session, source: Link): void {
    if (members && this.access.identity.learnMembers(clusterId, members)) {
      this.#listedOnLoopback = isLoopback(source.address);
    }
  }

  /** Connects to each member that has no link or session, if that is safe, and redials it until `releaseMembers`. */
  dialMembers(leader: string | undefined): void {
    const members = this.#dialableMembers();
    for (const link of this.#memberLinks) {
      const isMember = members.some(({ text }) => text === link.address.text);
      if (!isMember || this.#isListed(link)) this.#memberLinks.delete(link);
    }
    for (const address of members) {
      const own = this.links.find((link) => link.address.text === address.text);
      if (own ? this.#isListed(own) : this.links.some(({ session }) => session?.node === address.text))
        continue;
      const link = own ?? this.#addHinted(address, leader);
      this.#memberLinks.add(link);
    }
  }

  /** Lets the links to the members end like those to a former leader. */
  releaseMembers(): void {
    this.#memberLinks.clear();
  }

  /** Redials addresses that may lead to another node next time, until `endSearch`. */
  search(leader: string | undefined): void {
    if (leader !== this.#sought) this.endSearch();
    this.#sought = leader;
    if (!this.#search.isSet) this.#search.set(now() + searchPauseMs(this.#searches));
  }

  endSearch(): void {
    this.#search.clear();
    this.#searches = 0;
  }

  /** Starts the time for which try-acquires wait for a connection to the leader. */
  startGrace(time: number): void {
    this.#graceFrom = Math.max(this.#graceFrom, time);
    this.#graceEnd = Math.max(this.#graceEnd, time + SEARCH_MS);
  }

  /** A leader has given up its leadership. In a rolling restart, the next may be the node that has just come back. */
  startHandover(from: string, time: number): void {
    this.#handover = { from, at: time };
    for (const link of this.links) link.hurry();
  }

  endHandover(): void {
    this.#handover = undefined;
  }

  graceEnd(leaderNamed: boolean): number {
    if (this.links.some((link) => link.preparing && this.#delaysGrace(link))) return Infinity;
    const allTried = this.links.every((link) => this.#isTried(link));
    if (leaderNamed || !allTried) return this.#graceEnd;
    if (this.noSuccessor()) return -Infinity;
    const handoverAt = this.#handover?.at ?? (this.#arrivedInHandover() ? this.#graceFrom : -Infinity);
    return Math.min(handoverAt + HANDOVER_MS, this.#graceEnd);
  }

  refusal(): TicketError | undefined {
    const counted = (error: TicketError | undefined) =>
      // Retired addresses may have been reused, and the members are dialled next.
      error instanceof OtherClusterError && this.#dialableMembers().length > 0 ? undefined : error;
    return refusal(
      new Map(this.access.addresses.map(({ text }) => [text, counted(this.failures.get(text))])),
    );
  }

  stop(): void {
    this.endSearch();
    for (const link of this.links) link.stop();
  }

  /** Whether a handover has found too few nodes running to elect a leader. Fewer than three addresses prove nothing. */
  noSuccessor(): boolean {
    const { length } = this.access.addresses;
    if (!this.#handover || length < 3) return false;
    const { from, at } = this.#handover;
    // The old leader refuses new sessions while it stops, but it still votes.
    const isDown = (link: Link) =>
      this.#isListed(link) && !leadsTo(link, from) && !link.session && link.failedAt >= at;
    return 2 * this.links.filter(isDown).length > length;
  }

  /** Whether new sessions have found a cluster that has only just lost its leader, and not through a crash. */
  #arrivedInHandover(): boolean {
    const justLost = this.links.some(
      ({ session }) => session?.domain && session.openedAt >= this.#graceFrom && !session.leaderless,
    );
    const failures = [...this.failures.values()];
    const down = failures.filter((error) => !stopping.has(error)).length;
    return justLost && (down === 0 || (down < failures.length && 2 * down <= this.access.addresses.length));
  }

  /** Only the first look-up counts, or a dead name server would make try-acquires wait throughout an outage. */
  #delaysGrace(link: Link): boolean {
    return !this.#isTried(link) && link.dialledAt < this.#graceEnd;
  }

  #isTried(link: Link): boolean {
    return link.triedAt >= this.#graceFrom || this.#memberLinks.has(link);
  }

  #isWanted(link: Link, leader: string | undefined): boolean {
    return this.#isListed(link) || leadsTo(link, leader) || this.#memberLinks.has(link);
  }

  #isListed(link: Link): boolean {
    return this.access.addresses.some(({ text }) => text === link.address.text);
  }

  #addConfigured(): void {
    const { addresses } = this.access;
    for (const address of addresses) {
      const known = this.links.filter((link) => link.address.text === address.text);
      for (const link of known) this.unverified.delete(link);
      const resolver = new Resolver(address.host);
      for (let count = known.length; count < (addresses.length === 1 ? 2 : 1); count++) {
        this.#add(address, resolver);
      }
    }
  }

  /** An address that a node has named is unsafe if an impostor could have named it, or could answer there. */
  #mayDial(address: Address, namedOnLoopback: boolean): boolean {
    return this.access.tls?.verify === true || (namedOnLoopback && isLoopback(address));
  }

  #dialableMembers(): Address[] {
    return this.access.identity.members
      .flatMap((member) => parseAddress(member) ?? [])
      .filter((address) => this.#mayDial(address, this.#listedOnLoopback));
  }

  #addHinted(address: Address, leader: string | undefined): Link {
    const spare = this.links.filter((each) => !this.#isWanted(each, leader));
    const link = this.#add(address, new Resolver(address.host));
    if (!this.access.tls?.verify) this.unverified.add(link);
    for (const old of spare.slice(0, 1 - UNLISTED_MAX)) this.#remove(old);
    return link;
  }

  #add(address: Address, resolver: Resolver): Link {
    const link = new Link(address, resolver, this.access, this.#linkEvents);
    this.links = [...this.links, link];
    link.redial();
    return link;
  }

  #remove(link: Link): void {
    this.links = this.links.filter((each) => each !== link);
    this.failures.delete(link.address.text);
    link.stop();
    link.session?.retire();
  }

  #searchOnce(): void {
    const leader = this.#sought;
    const unreached =
      leader !== undefined && !this.links.some((link) => this.#isListed(link) && leadsTo(link, leader));
    // An address that is merely another name of one node is not worth redialling in every election.
    const candidates = this.links.filter(
      ({ session, address, nodes }) =>
        session &&
        session.node !== address.text &&
        (nodes.length > 1 || unreached || this.access.addresses.length === 1),
    );
    const link = candidates[this.#searches % candidates.length];
    if (link && !link.dialling) {
      this.#searches++;
      link.redial();
    }
    if (link) this.search(leader);
  }
}

/** A search that lasts meets an outage, so it slows down to the longest delay of a link's back-off. */
function searchPauseMs(searches: number): number {
  if (searches < FAST_SEARCHES) return 50;
  return searches < FAST_SEARCHES + SLOW_SEARCHES ? 1000 : jittered(BACKOFF_MAX_MS);
}

/** Whether dialling `link` is expected to reach `node`. */
export function leadsTo(link: Link, node: string | undefined): boolean {
  return link.address.text === node || (link.nodes.length === 1 && link.nodes[0] === node);
}
