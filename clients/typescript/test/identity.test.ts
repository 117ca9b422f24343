import assert from "node:assert/strict";
import { test } from "node:test";
import { Decoder, type Reply } from "../src/core/decoder.js";
import { parseBanner } from "../src/core/handshake.js";
import { ClusterIdentity, type Description } from "../src/core/identity.js";
import { TicketBroker } from "../src/index.js";
import { ModelCluster } from "./model-cluster.js";

const [OURS, THEIRS] = ["0123456789ab", "ba9876543210"];

function file(addresses: string, clusterId?: string, token = "old"): Description {
  return { addresses: addresses.split(" "), clusterId, token };
}

test("a banner has at most one valid cluster ID", () => {
  const parse = (fields: string) => parseBanner(`TICKETING/1${fields} 0123456789abcdef`).clusterId;
  assert.deepEqual([parse(""), parse(`+u=${OURS}`)], [undefined, OURS]);
  for (const fields of ["+u=", `+u=${OURS}0`, "+u=0123456789AB", `+u=${OURS}+u=${OURS}`]) {
    assert.throws(() => parse(fields), { kind: "protocol" }, fields);
  }
});

test("a list of members has 1 to 15 addresses", () => {
  const decode = (text: string) => {
    const replies: Reply[] = [];
    new Decoder().feed(Buffer.from(text), (reply) => replies.push(reply));
    return replies;
  };
  const longest = Array<string>(15).fill(`${"h".repeat(118)}:1`);
  assert.deepEqual(decode(`O${longest.join(" ")}\n`), [{ type: "members", addresses: longest }]);
  for (const text of [
    "O\n",
    "Oa:1 \n",
    "Oa:1  b:1\n",
    "Oa\n",
    `O${"a:1 ".repeat(15)}a:1\n`,
    "O".repeat(2048),
  ]) {
    assert.throws(() => decode(text), { kind: "protocol" }, text);
  }
});

test("the file's ID, or else the first node's, excludes other clusters", () => {
  const configured = new ClusterIdentity(file("a:1", OURS));
  assert.match(configured.objectionToNode(THEIRS, "old") ?? "", /cluster ba98.*cluster 0123.*client\.toml/);
  const learned = new ClusterIdentity(file("a:1"));
  assert.equal(learned.objectionToNode(THEIRS, "old"), undefined);
  learned.acceptNode(OURS, "old");
  learned.acceptNode(undefined, "old");
  assert.match(learned.objectionToNode(THEIRS, "old") ?? "", /restart the program/);
  for (const identity of [configured, learned]) {
    for (const id of [OURS, undefined]) assert.equal(identity.objectionToNode(id, "old"), undefined);
  }
});

test("a changed file needs the same ID, the same addresses, or no ID and a known address", () => {
  const identity = new ClusterIdentity(file("a:1 b:1", OURS));
  identity.learnMembers(OURS, ["Member:1"]);
  for (const accepted of [file("c:1", OURS), file("b:1 a:1", THEIRS), file("a:1"), file("member:1")]) {
    assert.equal(identity.objectionToFile(accepted), undefined);
  }
  assert.match(identity.objectionToFile(file("a:1", THEIRS)) ?? "", /cluster ba98.*cluster 0123/);
  assert.match(identity.objectionToFile(file("c:1")) ?? "", /none of these is a known address/);
  identity.acceptFile(file("a:1 b:1"));
  assert.equal(identity.expected, OURS);
  identity.acceptFile(file("b:1 a:1", THEIRS));
  assert.equal(identity.learnMembers(OURS, ["late:1"]), false);
  assert.deepEqual([identity.expected, identity.members], [THEIRS, []]);
});

test("a new token without an ID admits a rebuilt cluster once, and only without a session", () => {
  for (const first of [OURS, THEIRS, undefined]) {
    const identity = new ClusterIdentity(file("a:1", OURS));
    identity.acceptFile(file("a:1", undefined, "new"));
    identity.acceptNode(OURS, "old"); // A handshake that was under way proves nothing about the new token.
    assert.ok(identity.objectionToNode(THEIRS, "old"));
    identity.connected = true;
    assert.ok(identity.objectionToNode(THEIRS, "new"));
    identity.connected = false;
    assert.equal(identity.objectionToNode(THEIRS, "new"), undefined);
    identity.acceptNode(first, "new");
    assert.equal(identity.expected, first ?? OURS);
    assert.ok(identity.objectionToNode("ffffffffffff", "new"));
  }
});

test("a broker dials the members only when its configured node is gone", async (context) => {
  const cluster = new ModelCluster(OURS);
  await cluster.start();
  const logger = { info() {}, warn() {} };
  const broker = new TicketBroker({ addrs: cluster.addresses.slice(0, 1), logger });
  context.after(() => broker.close().finally(() => cluster.stop()));
  await broker.withLock("key", () => {});
  assert.deepEqual(new Set(cluster.sockets.values()), new Set([0]));
  cluster.crashLeader();
  await broker.withLock("key", { waitMs: 30_000 }, () => {});
});
