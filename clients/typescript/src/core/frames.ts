/** Encodes the frames that a client sends. Callers have validated every field. */

export const WAIT_S_MAX = 255;
export const LEASE_S_MAX = 250;
export const KEY_BYTES_MAX = 128;
export const TOKEN_LIMIT = 1n << 62n;
/** The `limit` of a lock or key set. */
export const EXCLUSIVE = 0;
/** The `limit` of a reader. */
export const SHARED = 65_535;
/** The highest `limit`, which is also that of a request for a pool. */
export const LIMIT_MAX = 10_000;
/** The `limit` of a conflict if the pool does not exist. */
export const NO_POOL = 65_535;
/** The version that makes the leader answer an inspection at once. */
export const AT_ONCE = (1n << 64n) - 1n;
/** Added to the token of an inspection, this asks for weights. */
export const READS_WEIGHTS = 1n << 63n;
const HELLO_BYTES_MAX = 64;

export interface AcquireFields {
  readonly keys: readonly string[];
  readonly limit: number;
  readonly leaseS: number;
  /** From `encodeOptions`. Even an empty string makes the server name the limit in a conflict. */
  readonly options: string | undefined;
}

/** Allocates a frame. The caller fills the `fieldBytes` after the opcode. */
function frame(opcode: string, fieldBytes: number, text: string): Buffer {
  const bytes = Buffer.allocUnsafe(2 + fieldBytes + Buffer.byteLength(text));
  bytes[0] = opcode.charCodeAt(0);
  bytes.write(text, 1 + fieldBytes);
  bytes[bytes.length - 1] = 0x0a;
  return bytes;
}

function writeMicroseconds(bytes: Buffer, ms: number, offset: number): void {
  const us = Math.round(ms * 1000);
  bytes.writeUInt32BE(Math.floor(us / 2 ** 32), offset);
  bytes.writeUInt32BE(us % 2 ** 32, offset + 4);
}

export function encodeOptions(
  otherLimits: boolean,
  held: readonly bigint[],
  note: string,
  weight = 1,
  pool = false,
): string {
  const words = held.map((token) => `h${token}`);
  if (weight > 1) words.push(`c${weight}`);
  if (pool) words.push("p");
  if (otherLimits) words.unshift("o");
  if (note) words.push(`n${note}`);
  return words.join(" ");
}

export function encodeAcquire(
  { keys, limit, leaseS, options }: AcquireFields,
  owner: bigint,
  waitS: number,
  beganMs: number,
  nowMs: number,
  exactWaitMs = 0,
): Buffer {
  if (exactWaitMs > 0) options = options ? `w${exactWaitMs} ${options}` : `w${exactWaitMs}`;
  const bytes = frame("W", 30, options === undefined ? keys.join(" ") : `${keys.join(" ")}\r${options}`);
  bytes.writeUInt16BE(waitS, 1);
  bytes.writeUInt16BE(leaseS, 3);
  bytes.writeBigUInt64BE(owner, 5);
  bytes.writeUInt16BE(limit, 13);
  writeMicroseconds(bytes, beganMs, 15);
  writeMicroseconds(bytes, nowMs, 23);
  return bytes;
}

export function encodeClockSample(nowMs: number): Buffer {
  return encodeAcquire({ keys: ["-"], limit: 0, leaseS: 0, options: undefined }, 0n, 0, nowMs, nowMs);
}

/** A request that is safe to send more than once. `id` is a fencing token, an owner or an inspection's id. */
export type Repeatable = { readonly id: bigint; readonly key: string } & (
  | { readonly op: "release" | "cancel" }
  | { readonly op: "extend"; readonly leaseS: number }
  | { readonly op: "inspect"; readonly version: bigint; readonly token: bigint }
);

export function encodeRepeatable(request: Repeatable): Buffer {
  let bytes: Buffer;
  if (request.op === "extend") {
    bytes = frame("X", 10, request.key);
    bytes.writeUInt16BE(request.leaseS, 9);
  } else if (request.op === "inspect") {
    bytes = frame("I", 24, request.key);
    bytes.writeBigUInt64BE(request.version, 9);
    bytes.writeBigUInt64BE(request.token, 17);
  } else {
    bytes = frame(request.op === "release" ? "R" : "C", 8, request.key);
  }
  bytes.writeBigUInt64BE(request.id, 1);
  return bytes;
}

export function encodeHello(name: string): Buffer {
  const text = name.replace(/\p{Cc}/gu, "?");
  const { read } = new TextEncoder().encodeInto(text, new Uint8Array(HELLO_BYTES_MAX));
  return frame("H", 0, text.slice(0, read));
}

/** Asks the node to answer `F` instead of `T` when a queue is too long. */
export function encodeReadsQueueFull(): Buffer {
  return frame("F", 0, "");
}

/** Asks the node to send `Z` before a reply that has a cause. */
export function encodeReadsExplanations(): Buffer {
  return frame("Z", 0, "");
}

/** Asks for the members' addresses, now and after each change. A node without a cluster ID would close the session. */
export function encodeMembersRequest(): Buffer {
  return frame("O", 0, "");
}
