import { createHash } from "node:crypto";
import { isWireAddress } from "./address.js";
import type { Domain } from "./domain.js";
import { malformed, quote, TicketError } from "./errors.js";
import { TOKEN_LIMIT } from "./frames.js";
import { isClusterId } from "./identity.js";

export const LINE_BYTES_MAX = 256;
const NONCE_LENGTH_MIN = 16;
/** The features that this library needs. `design/wire-protocol.md` describes them. */
const FEATURES = ["x", "w", "r", "i", "m", "f", "c"];

export interface Banner {
  /** Whether the server has every feature that this library needs. */
  readonly supported: boolean;
  /** Whether the node has known no serving leader for 2 s. */
  readonly leaderless: boolean;
  /** Whether the node knows pools, and can explain its replies. */
  readonly explains: boolean;
  /** Absent until the node is a member. */
  readonly domain: Domain | undefined;
  /** The address that the node advertises, which leader hints use. Empty only if it is not supported. */
  readonly node: string;
  /** Absent if the node's configuration has none. */
  readonly clusterId: string | undefined;
  readonly nonce: string;
}

/** Parses the server's first line, without its newline. */
export function parseBanner(line: string): Banner {
  const invalid = () =>
    new TicketError(
      "protocol",
      `the server sent ${quote(line)} instead of a ticketing banner; check that this is a node's client port`,
    );
  if (line === "Eshutting_down") throw closedBy("shutting_down");
  const [, head, nonce] = /^TICKETING\/(\S*) (.*)$/s.exec(line) ?? [];
  if (head === undefined || nonce === undefined || nonce.length < NONCE_LENGTH_MIN) throw invalid();
  const fields = head.split("+").slice(1);
  const value = (name: string) => {
    const [first, second] = fields.filter((field) => field.startsWith(`${name}=`));
    if (second !== undefined) throw invalid();
    return first?.slice(2);
  };
  const [text, node, clusterId] = [value("d"), value("n"), value("u")];
  if (clusterId !== undefined && !isClusterId(clusterId)) throw invalid();
  if (node !== undefined && !isWireAddress(node)) throw invalid();
  let domain: Domain | undefined;
  if (text !== undefined) {
    const digits = /^(\d{1,19})\.[0-9a-f]{16}$/.exec(text)?.[1];
    if (digits === undefined || BigInt(digits) >= TOKEN_LIMIT) throw invalid();
    domain = { text, firstToken: BigInt(digits), standalone: fields.includes("s") };
  }
  return {
    supported: node !== undefined && FEATURES.every((flag) => fields.includes(flag)),
    leaderless: fields.includes("o"),
    explains: fields.includes("p"),
    domain,
    node: node ?? "",
    clusterId,
    nonce,
  };
}

export function respond(token: string, nonce: string): string {
  return `${createHash("sha256").update(token).update(nonce).digest("base64url")}\n`;
}

/** Parses the line after the response, and returns the leader that it names, if any. */
export function parseVerdict(line: string): string | undefined {
  if (line === "") return undefined;
  if (line.startsWith("L") && isWireAddress(line.slice(1))) return line.slice(1);
  throw line.startsWith("E")
    ? closedBy(line.slice(1))
    : malformed(`the line ${quote(line)} in the handshake`);
}

/** The errors of the sessions that a node refused or closed because it is shutting down. */
export const stopping = new WeakSet<TicketError>();

/** Explains the reason of an `E` frame. */
export function closedBy(reason: string): TicketError {
  if (reason === "auth_failed") {
    return new TicketError(
      "auth",
      "the client token is missing, wrong or removed (auth_failed); use the token from the cluster's client.toml",
    );
  }
  const error = new TicketError(
    "not_connected",
    `the node closed the session with the reason ${quote(reason)}`,
  );
  if (reason === "shutting_down") stopping.add(error);
  return error;
}
