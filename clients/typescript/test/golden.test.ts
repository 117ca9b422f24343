/** The codec against the example bytes that all libraries and the server share. */

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { Decoder, type Reply } from "../src/core/decoder.js";
import { encodeAcquire, encodeHello, encodeOptions, encodeRepeatable } from "../src/core/frames.js";
import { parseBanner, parseVerdict, respond } from "../src/core/handshake.js";

const load = (name: string) =>
  JSON.parse(readFileSync(join(__dirname, "../../../../tests/protocol", name), "utf8"));
const basic = load("golden.json");
const scheduling = load("golden_scheduling.json");

const bytes = (hex: string) => Buffer.from(hex.replaceAll(" ", ""), "hex");
const malformed = { kind: "protocol" };

function decode(hex: string): Reply[] {
  const replies: Reply[] = [];
  new Decoder().feed(bytes(hex), (reply) => replies.push(reply));
  return replies;
}

test("releases, cancels, extensions and hellos", () => {
  const encoded = new Set();
  for (const { name, hex, fields } of basic.requests) {
    const { opcode, key, text, lease } = fields;
    const id = BigInt(fields.token ?? fields.owner ?? 0);
    const encoders: Record<string, () => Buffer> = {
      R: () => encodeRepeatable({ op: "release", id, key }),
      C: () => encodeRepeatable({ op: "cancel", id, key }),
      X: () => encodeRepeatable({ op: "extend", id, key, leaseS: lease }),
      H: () => encodeHello(text),
    };
    if (opcode === "A" || opcode === "Q") continue; // The library sends only W.
    assert.deepEqual(encoders[opcode]?.(), bytes(hex), name);
    encoded.add(opcode);
  }
  assert.equal(encoded.size, 4);
});

test("acquires", () => {
  for (const each of [
    ...scheduling.requests,
    ...scheduling.requests_with_options,
    ...scheduling.requests_with_notes,
  ]) {
    const options = each.holds && encodeOptions(each.other_limits, each.holds.map(BigInt), each.note ?? "");
    const fields = { keys: each.keys, limit: each.limit, leaseS: each.lease, options };
    const frame = encodeAcquire(
      fields,
      BigInt(each.owner),
      each.wait,
      each.first_us / 1000,
      each.now_us / 1000,
    );
    assert.deepEqual(frame, bytes(each.hex), each.name);
  }
});

test("weighted acquires", () => {
  for (const each of scheduling.requests_with_weights) {
    const options = encodeOptions(each.other_limits, each.holds.map(BigInt), each.note ?? "", each.weight);
    const fields = { keys: each.keys, limit: each.limit, leaseS: each.lease, options };
    // The library puts the wait before the other options, which a node accepts too.
    const expected = bytes(each.hex)
      .toString("latin1")
      .replace(/\r(.*) (w\d+)/, "\r$2 $1");
    const frame = encodeAcquire(fields, BigInt(each.owner), each.wait, 0, 0, each.wait_ms);
    assert.equal(frame.toString("latin1"), expected, each.name);
  }
});

test("weighted replies", () => {
  for (const {
    name,
    hex,
    token,
    owner,
    key,
    slots,
    waited_ms: waitedMs,
  } of scheduling.replies_with_weights) {
    const expected = { type: "granted", id: BigInt(owner), key, token: BigInt(token), waitedMs, slots };
    assert.deepEqual(decode(hex), [expected], name);
  }
  for (const { name, hex } of scheduling.bad_replies_with_weights)
    assert.throws(() => decode(hex), malformed, name);
});

test("inspections", () => {
  for (const { name, hex, id, version, token, key } of [
    ...scheduling.inspections,
    ...scheduling.inspections_with_weights,
  ]) {
    const frame = encodeRepeatable({
      op: "inspect",
      id: BigInt(id),
      key,
      version: BigInt(version),
      token: BigInt(token),
    });
    assert.deepEqual(frame, bytes(hex), name);
  }
});

test("replies", () => {
  const types: Record<string, string> = {
    G: "granted",
    P: "granted",
    T: "timeout",
    B: "busy",
    F: "queueFull",
    V: "notLeader",
    R: "released",
    N: "notHeld",
    X: "extended",
    K: "conflict",
    J: "conflict",
    D: "denied",
    U: "unsupported",
    L: "leader",
    M: "moved",
    E: "error",
  };
  for (const each of [...basic.replies, ...scheduling.replies, ...scheduling.replies_to_options]) {
    const { token, owner, key, text, slot, limit, waited_ms: waitedMs } = each.fields ?? each;
    const opcode = bytes(each.hex).toString("latin1", 0, 1);
    if (opcode === "A") {
      assert.throws(() => decode(each.hex), malformed, "the reply A answers nothing that the library sends");
      continue;
    }
    const type = types[opcode];
    const expected = {
      ...(text === undefined ? { type, id: BigInt(owner ?? token), key } : { type, text }),
      ...(type === "granted" && { token: BigInt(token), waitedMs, slots: slot === undefined ? [] : [slot] }),
      ...(type === "conflict" && { limit }),
    };
    assert.deepEqual(decode(each.hex), [expected], each.name);
  }
});

test("key states", () => {
  for (const each of [...scheduling.states, ...scheduling.states_with_weights]) {
    const holders = [];
    for (const holder of each.holders) {
      const { name, note, keys, held_ms: heldMs, lease_left_ms: leaseLeftMs } = holder;
      holders.push({
        token: BigInt(holder.token),
        name,
        note,
        keys: keys.length > 0 ? keys : [each.key],
        heldMs,
        leaseLeftMs,
        leaseMs: holder.lease_s * 1000,
        shared: false,
        limit: holder.limit || undefined,
        slot: holder.limit ? holder.slot : undefined,
        weight: holder.weight ?? 1,
      });
    }
    const { key, waiting, holder_count: holderCount } = each;
    const state = {
      key,
      version: BigInt(each.version),
      holders,
      holderCount,
      inUse: each.in_use ?? holderCount,
      waiting,
      blockedBy: each.blocked_by || undefined,
    };
    const slots = each.holders[0]?.slots ?? [];
    assert.deepEqual(
      decode(each.hex),
      [{ type: "state", id: BigInt(each.id), key, state, slots }],
      each.name,
    );
  }
});

test("malformed replies and banners", () => {
  for (const { name, hex } of basic.bad_replies) assert.throws(() => decode(hex), malformed, name);
  for (const { name, line } of basic.bad_banners) {
    assert.throws(() => parseBanner(line.slice(0, -1)), malformed, name);
  }
});

test("banners", () => {
  for (const { name, line, fields } of basic.banners) {
    const { domain, node, nonce } = parseBanner(line.slice(0, -1));
    const expected = fields.domain && {
      text: fields.domain,
      firstToken: BigInt(fields.first_token),
      standalone: fields.standalone,
    };
    assert.deepEqual(
      [domain ?? null, node || null, nonce],
      [expected, fields.node_address, fields.nonce],
      name,
    );
  }
});

test("handshakes", () => {
  for (const { token, nonce, response } of basic.responses) {
    assert.equal(respond(token, nonce), `${response}\n`);
  }
  for (const each of basic.handshakes) {
    assert.equal(
      respond(each.client_token, parseBanner(each.banner.slice(0, -1)).nonce),
      each.response,
      each.name,
    );
    const verdict = () => parseVerdict(each.first_line.slice(0, -1));
    if (each.client_outcome === "ready") assert.equal(verdict() ?? null, each.leader, each.name);
    else assert.throws(verdict, { kind: "auth" }, each.name);
  }
});
