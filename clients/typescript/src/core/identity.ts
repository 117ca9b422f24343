import { TicketError } from "./errors.js";

/** What a `client.toml` and its overrides say about the cluster. */
export interface Description {
  /** In canonical form. */
  readonly addresses: readonly string[];
  readonly token: string;
  /** Absent if the file has none, or if the addresses do not come from the file. */
  readonly clusterId: string | undefined;
}

const KNOWN_MAX = 64;

/** The permanent failure of a dial that has reached a node with another cluster ID. */
export class OtherClusterError extends TicketError {
  constructor(objection: string) {
    super("protocol", objection);
  }
}

export function isClusterId(value: unknown): value is string {
  return typeof value === "string" && /^[0-9a-f]{12}$/.test(value);
}

/**
 * Decides whether a node or a changed file belongs to the broker's cluster. Where both sides have a cluster ID, the IDs
 * decide. Otherwise a node always belongs, and a file belongs if it lists a known address.
 */
export class ClusterIdentity {
  /** Whether the broker has an open session. */
  connected = false;
  #expected: string | undefined;
  #fromFile: boolean;
  /** Whether a file without an ID may describe a cluster that was rebuilt at the same addresses. */
  #provisional = false;
  #described: Description;
  #members: readonly string[] = [];
  /** The cluster's earlier and announced addresses, oldest first. */
  readonly #known = new Set<string>();

  constructor(described: Description) {
    this.#described = described;
    this.#expected = described.clusterId;
    this.#fromFile = described.clusterId !== undefined;
  }

  get expected(): string | undefined {
    return this.#expected;
  }

  /** The client addresses of the cluster's nodes, as a node has listed them. */
  get members(): readonly string[] {
    return this.#members;
  }

  /** Whether a node's ID proves that it belongs to the cluster. */
  isOwn(id: string | undefined): boolean {
    return id !== undefined && id === this.#expected;
  }

  /** Whether a node's ID proves that it belongs to another cluster. */
  isForeign(id: string | undefined): boolean {
    return id !== undefined && this.#expected !== undefined && id !== this.#expected;
  }

  /** Says why a handshake with this client token must not go on with a node, if it must not. */
  objectionToNode(id: string | undefined, token: string): string | undefined {
    if (!this.isForeign(id)) return undefined;
    if (this.#provisional && !this.connected && token === this.#described.token) return undefined;
    const advice = this.#fromFile
      ? "give the program the client.toml of the other cluster"
      : "restart the program to move it to the other cluster";
    return `the node belongs to cluster ${id}, but this program uses cluster ${this.#expected}; correct the addresses, or ${advice}`;
  }

  /** Records a node that has accepted the client token, and to which there is no objection. */
  acceptNode(id: string | undefined, token: string): void {
    if (token === this.#described.token) this.#provisional = false;
    if (id === undefined || id === this.#expected) return;
    this.#expect(id);
    this.#fromFile = false;
  }

  /** Says why the broker must ignore a changed file, if it must. */
  objectionToFile({ addresses, clusterId }: Description): string | undefined {
    if (this.isOwn(clusterId) || this.#listsTheSame(addresses)) return undefined;
    const advice = "restart the program to move it to another cluster";
    if (this.isForeign(clusterId)) {
      return `the configuration now describes cluster ${clusterId}, but this program uses cluster ${this.#expected}; ${advice}`;
    }
    if (addresses.some((address) => this.#isKnown(address))) return undefined;
    return `the configuration now lists ${addresses.join(", ")}, and none of these is a known address of this cluster; ${advice}`;
  }

  /** Follows a file to which there is no objection. */
  acceptFile(described: Description): void {
    if (described.clusterId !== undefined) {
      this.#expect(described.clusterId);
      this.#fromFile = true;
      this.#provisional = false;
    } else if (described.token !== this.#described.token && this.#listsTheSame(described.addresses)) {
      this.#provisional = this.#expected !== undefined;
    }
    for (const address of this.#described.addresses) this.learn(address);
    this.#described = described;
  }

  /** Records an address that a node has announced for itself or for its leader. */
  learn(address: string): void {
    this.#known.delete(address);
    this.#known.add(address);
    const [oldest = ""] = this.#known;
    if (this.#known.size > KNOWN_MAX) this.#known.delete(oldest);
  }

  /** Replaces the members with the list of the node that has this ID. Returns false for another cluster's list. */
  learnMembers(id: string | undefined, addresses: readonly string[]): boolean {
    if (!this.isOwn(id)) return false;
    this.#members = addresses;
    return true;
  }

  #expect(id: string): void {
    if (id !== this.#expected) this.#members = [];
    this.#expected = id;
  }

  #isKnown(address: string): boolean {
    const isMember = this.#members.some((member) => member.toLowerCase() === address);
    return isMember || this.#known.has(address) || this.#described.addresses.includes(address);
  }

  #listsTheSame(addresses: readonly string[]): boolean {
    return new Set(addresses).symmetricDifference(new Set(this.#described.addresses)).size === 0;
  }
}
