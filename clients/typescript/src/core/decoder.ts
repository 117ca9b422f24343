import { isWireAddress } from "./address.js";
import type { Details, Explained } from "./controls.js";
import { malformed, quote } from "./errors.js";
import { EXCLUSIVE, KEY_BYTES_MAX, SHARED, TOKEN_LIMIT } from "./frames.js";
import { withJson } from "./json.js";
import type { Holder, KeyState } from "./state.js";

interface Echo {
  /** The owner, fencing token or inspection id of the request. */
  readonly id: bigint;
  readonly key: string;
  /** The session adds this from the explanations that preceded the reply. */
  readonly explained?: Explained;
}

export interface Grant extends Echo {
  readonly type: "granted";
  readonly token: bigint;
  readonly waitedMs: number;
  /** In rising order. Empty for a lock. */
  readonly slots: readonly number[];
}

export interface Inspected extends Echo {
  readonly type: "state";
  readonly state: KeyState;
  /** The slots of the weighted grant whose token the request named. Otherwise empty. */
  readonly slots: readonly number[];
}

type Plain =
  | "timeout"
  | "busy"
  | "queueFull"
  | "notLeader"
  | "unsupported"
  | "denied"
  | "released"
  | "extended"
  | "notHeld";

/** A reply to one request. */
export type Answer =
  | Grant
  | (Echo & { readonly type: Plain })
  | (Echo & { readonly type: "conflict"; readonly limit: number | undefined })
  | Inspected;

/** A frame that concerns the whole session. */
export interface Notice {
  readonly type: "keepAlive" | "leader" | "moved" | "error";
  readonly text: string;
}

/** The client addresses of all nodes in the sender's node list. */
export interface Members {
  readonly type: "members";
  readonly addresses: readonly string[];
}

/** The cause of the next reply to a request. It answers nothing itself. */
export interface Explanation {
  readonly type: "explanation";
  readonly id: bigint;
  /** A later release may send causes that this one does not know. */
  readonly cause: string;
  readonly details: Details;
}

export type Reply = Answer | Notice | Members | Explanation;

interface Layout {
  readonly fieldBytes: number;
  readonly textBytesMax: number;
  /** `at` is the offset of the first field. */
  read(bytes: Buffer, at: number, text: string): Reply;
}

const NEWLINE = 0x0a;
const STATE_BYTES_MAX = 32 * 1024;
const NOTICE_BYTES_MAX = 120;
const MEMBERS_MAX = 15;
/** With its opcode and newline, the frame has at most 2,048 bytes. */
const MEMBERS_BYTES_MAX = 2046;
const EXPLANATION_BYTES_MAX = 2048;
const HOLDER_FIELDS = 9;
const MASK_DIGITS_MAX = 2500;

function checkedKey(text: string): string {
  if (text === "" || text.includes(" ") || text.includes("\r")) throw malformed(`the key ${quote(text)}`);
  return text;
}

function checkedToken(token: bigint): bigint {
  if (token === 0n || token >= TOKEN_LIMIT) throw malformed(`the fencing token ${token}`);
  return token;
}

function keyed(fieldBytes: number, read: Layout["read"]): Layout {
  return {
    fieldBytes,
    textBytesMax: KEY_BYTES_MAX,
    read: (bytes, at, text) => read(bytes, at, checkedKey(text)),
  };
}

function plain(type: Plain): Layout {
  return keyed(8, (bytes, at, key) => ({ type, id: bytes.readBigUInt64BE(at), key }));
}

function grant(permit: boolean): Layout {
  return keyed(permit ? 24 : 20, (bytes, at, key) => ({
    type: "granted",
    id: bytes.readBigUInt64BE(at + 8),
    key,
    token: checkedToken(bytes.readBigUInt64BE(at)),
    waitedMs: bytes.readUInt32BE(at + (permit ? 20 : 16)),
    slots: permit ? [bytes.readUInt32BE(at + 16)] : [],
  }));
}

/** Bit N of the hexadecimal mask stands for slot N. */
function slotsIn(mask: string): number[] {
  if (mask.length > MASK_DIGITS_MAX || !/^[0-9a-f]+$/.test(mask)) throw malformed("an invalid mask of slots");
  const slots: number[] = [];
  for (let at = mask.length - 1, first = 0; at >= 0; at--, first += 4) {
    if (mask[at] === "0") continue; // In a large semaphore, nearly all digits stand for the slots of others.
    const digit = Number.parseInt(mask.charAt(at), 16);
    for (let bit = 0; bit < 4; bit++) if ((digit >> bit) & 1) slots.push(first + bit);
  }
  return slots;
}

/** `Y` has the fields of `G`, and a mask after its key. */
function readWeightedGrant(bytes: Buffer, at: number, text: string): Reply {
  const space = text.indexOf(" ");
  const key = text.slice(0, Math.max(0, space));
  const slots = slotsIn(text.slice(space + 1));
  if (slots.length < 2 || Buffer.byteLength(key) > KEY_BYTES_MAX) throw malformed("an invalid Y frame");
  return { ...(grant(false).read(bytes, at, key) as Grant), slots };
}

function conflict(namesLimit: boolean): Layout {
  return keyed(namesLimit ? 10 : 8, (bytes, at, key) => ({
    type: "conflict",
    id: bytes.readBigUInt64BE(at),
    key,
    limit: namesLimit ? bytes.readUInt16BE(at + 8) : undefined,
  }));
}

function notice(type: Notice["type"], isValid: (text: string) => boolean): Layout {
  return {
    fieldBytes: 0,
    textBytesMax: NOTICE_BYTES_MAX,
    read(_bytes, _at, text) {
      if (!isValid(text)) throw malformed(`the ${type} notice ${quote(text)}`);
      return { type, text };
    },
  };
}

function readMembers(_bytes: Buffer, _at: number, text: string): Members {
  const addresses = text.split(" ");
  if (addresses.length > MEMBERS_MAX || !addresses.every(isWireAddress)) {
    throw malformed(`the list of members ${quote(text)}`);
  }
  return { type: "members", addresses };
}

function readExplanation(bytes: Buffer, at: number, text: string): Explanation {
  const [cause = "", key = "", digits = "", who = "", reason] = text.split("\r");
  if (reason === undefined || !/^\d{1,18}$/.test(digits)) throw malformed(`the explanation ${quote(text)}`);
  const details = { key, number: Number(digits), who, reason };
  return { type: "explanation", id: bytes.readBigUInt64BE(at), cause, details };
}

function decimal(text: string | undefined): bigint {
  if (text === undefined || !/^\d{1,20}$/.test(text) || BigInt(text) >> 64n) {
    throw malformed(`a key state with the number ${quote(text)}`);
  }
  return BigInt(text);
}

/** Also returns the slots of the holder's mask, if it has one. */
function readHolder(key: string, fields: string[]): [Holder, number[]] {
  const number = (index: number) => Number(decimal(fields[index]));
  const [place = "", name = "", note = "", keys] = fields.slice(5);
  const limit = number(4);
  const permit = limit !== EXCLUSIVE && limit !== SHARED;
  const parts = place.split(" ");
  const [slot, weight = "1", mask] = parts;
  if (parts.length !== 1 && parts.length !== 3) throw malformed(`a holder with the slot ${quote(place)}`);
  const holder = withJson({
    token: checkedToken(decimal(fields[0])),
    name,
    note,
    heldMs: number(1),
    leaseLeftMs: number(2),
    leaseMs: number(3) * 1000,
    keys: keys ? keys.split(" ").map(checkedKey) : [key],
    shared: limit === SHARED,
    limit: permit ? limit : undefined,
    slot: permit ? Number(decimal(slot)) : undefined,
    weight: Number(decimal(weight)),
  });
  return [holder, mask === undefined ? [] : slotsIn(mask)];
}

function readState(bytes: Buffer, at: number, text: string): Inspected {
  const [first = "", version, counts = "", waiting, blockedBy, ...rest] = text.split("\r");
  if (blockedBy === undefined || rest.length % HOLDER_FIELDS) throw malformed("an incomplete key state");
  const key = checkedKey(first);
  const holders: Holder[] = [];
  let slots: number[] = [];
  while (rest.length > 0) {
    const [holder, masked] = readHolder(key, rest.splice(0, HOLDER_FIELDS));
    holders.push(holder);
    if (masked.length > 0) slots = masked;
  }
  const [holderCount, inUse = holderCount] = counts.split(" ");
  const state = {
    key,
    version: decimal(version),
    holders,
    holderCount: Number(decimal(holderCount)),
    inUse: Number(decimal(inUse)),
    waiting: Number(decimal(waiting)),
    blockedBy: blockedBy || undefined,
  };
  return { type: "state", id: bytes.readBigUInt64BE(at), key, state: withJson(state), slots };
}

/** `A` is absent, because it answers only the request `A`, which this library never sends. */
const LAYOUTS: Readonly<Record<string, Layout>> = {
  G: grant(false),
  P: grant(true),
  Y: { fieldBytes: 20, textBytesMax: KEY_BYTES_MAX + 1 + MASK_DIGITS_MAX, read: readWeightedGrant },
  K: conflict(false),
  J: conflict(true),
  T: plain("timeout"),
  B: plain("busy"),
  F: plain("queueFull"),
  V: plain("notLeader"),
  U: plain("unsupported"),
  D: plain("denied"),
  R: plain("released"),
  X: plain("extended"),
  N: plain("notHeld"),
  S: { fieldBytes: 8, textBytesMax: STATE_BYTES_MAX, read: readState },
  Z: { fieldBytes: 8, textBytesMax: EXPLANATION_BYTES_MAX, read: readExplanation },
  L: notice("leader", isWireAddress),
  M: notice("moved", isWireAddress),
  O: { fieldBytes: 0, textBytesMax: MEMBERS_BYTES_MAX, read: readMembers },
  E: notice("error", (text) => /^[ -~]+$/.test(text)),
};

/** Splits a byte stream into replies. It buffers at most one incomplete frame. */
export class Decoder {
  #rest: Buffer | undefined;

  get bufferedBytes(): number {
    return this.#rest?.length ?? 0;
  }

  /** Passes each complete reply to `take`. Throws a `protocol` error at the first malformed one. */
  feed(chunk: Buffer, take: (reply: Reply) => void): void {
    const bytes = this.#rest ? Buffer.concat([this.#rest, chunk]) : chunk;
    let at = 0;
    while (at < bytes.length) {
      const opcode = String.fromCharCode(bytes.readUInt8(at));
      if (opcode === "\n") {
        at++;
        take({ type: "keepAlive", text: "" });
        continue;
      }
      const layout = LAYOUTS[opcode];
      if (!layout) throw malformed(`the unknown opcode ${quote(opcode)}`);
      const textAt = at + 1 + layout.fieldBytes;
      const end = bytes.indexOf(NEWLINE, textAt);
      if ((end < 0 ? bytes.length : end) - textAt > layout.textBytesMax) {
        throw malformed(`an overlong ${opcode} frame`);
      }
      if (end < 0) break;
      take(layout.read(bytes, at + 1, bytes.toString("utf8", textAt, end)));
      at = end + 1;
    }
    this.#rest = at < bytes.length ? bytes.subarray(at) : undefined;
  }
}
