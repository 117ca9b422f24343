import assert from "node:assert/strict";
import { test } from "node:test";
import { isLoopback, parseAddresses } from "../src/core/address.js";
import type { Answer } from "../src/core/decoder.js";
import { type ErrorKind, TicketError } from "../src/core/errors.js";
import { encodeAcquire, encodeHello } from "../src/core/frames.js";
import { extensionAttemptMs, grantEnd } from "../src/core/lease.js";
import { refusal } from "../src/core/refusal.js";
import { RequestTable } from "../src/core/table.js";
import { lockDemand, semaphoreDemand, tryDemand } from "../src/demand.js";
import { explainTimeout, HolderLookups } from "../src/explanation.js";

test("a grant ends by the earlier of its two bounds", () => {
  assert.equal(grantEnd(0, 5000, 1000, 9000), 9980);
  assert.equal(grantEnd(0, 1000, 1004, 10_000), 10_980);
  assert.deepEqual([300, 3000, 30_000].map(extensionAttemptMs), [250, 1000, 1500]);
});

test("an extension's reply proves only the earliest start and the shortest open lease", () => {
  const table = new RequestTable<never, string>();
  for (const [at, leaseS] of [
    [0, 100],
    [1000, 10],
    [2000, 50],
  ] as const) {
    table.addRepeatable({ op: "extend", id: 7n, key: "k", leaseS }, `sent at ${at}`, { at });
  }
  const reply = () => table.match({ type: "extended", id: 7n, key: "k" }, 3000);
  assert.deepEqual(reply(), { to: "repeatable", caller: "sent at 0", leaseEnd: 9980 });
  assert.deepEqual(reply(), { to: "repeatable", caller: "sent at 1000", leaseEnd: 10_980 });
  assert.deepEqual(reply(), { to: "repeatable", caller: "sent at 2000", leaseEnd: 51_900 });
  assert.throws(reply, { kind: "protocol" });
});

test("an abandoned acquire is remembered for at least a minute, but not for ever", () => {
  const table = new RequestTable<string, never>();
  const timeout = (id: bigint): Answer => ({ type: "timeout", id, key: "k" });
  for (const [owner, time] of [
    [1n, 0],
    [2n, 61_000],
    [3n, 122_000],
  ] as const) {
    table.addAcquire(owner, { caller: "", key: "k", limit: 0, weight: 1, stamp: { at: time } });
    table.abandon(owner, time);
  }
  assert.deepEqual(table.match(timeout(2n), 122_000), { to: "abandoned" });
  assert.throws(() => table.match(timeout(1n), 122_000), { kind: "protocol" });
});

test("only a majority of the addresses refuses a broker", () => {
  const verdict = (...kinds: (ErrorKind | undefined)[]) =>
    refusal(new Map(kinds.map((kind, index) => [`node-${index}`, kind && new TicketError(kind, "")])))?.kind;
  assert.equal(verdict("auth", "not_connected", "not_connected"), undefined);
  assert.equal(verdict("auth", undefined), undefined);
  assert.equal(verdict("io", "not_connected"), undefined);
  assert.equal(verdict("auth", "not_connected"), "auth");
  assert.equal(verdict("auth", "auth", undefined), "auth");
  assert.equal(verdict("auth", "io", "io"), "io");
});

test("clock fields stay exact in a process that has run for a year", () => {
  const yearMs = 365 * 86_400_000;
  const frame = encodeAcquire(
    { keys: ["k"], limit: 0, leaseS: 1, options: undefined },
    1n,
    0,
    yearMs,
    yearMs + 0.001,
  );
  assert.deepEqual(
    [frame.readBigUInt64BE(15), frame.readBigUInt64BE(23)],
    [31_536_000_000_000n, 31_536_000_000_001n],
  );
});

test("a hello cannot smuggle in a frame or end inside a character", () => {
  assert.equal(encodeHello("a\nR").toString(), "Ha?R\n");
  assert.equal(encodeHello(`x${"😀".repeat(20)}`).toString(), `Hx${"😀".repeat(15)}\n`);
});

test("addresses are canonical, and an error does not repeat a password", () => {
  const addresses = parseAddresses(["LocalHost, [::1]:7", "tcp://localhost:5225/", "127.example.com"]);
  assert.deepEqual(
    addresses.map(({ text }) => text),
    ["localhost:5225", "[::1]:7", "127.example.com:5225"],
  );
  assert.deepEqual(addresses.map(isLoopback), [true, true, false]);
  for (const bad of ["10.0.0", "a..b", "-a", "[a]:1", 5225, "tcp://user:secret@host"]) {
    assert.throws(
      () => parseAddresses(bad),
      (error: Error) => /invalid addrs/.test(error.message) && !/secret/.test(error.message),
    );
  }
});

test("arguments that only JavaScript lets through are refused by name", () => {
  const cases: [string, unknown, unknown][] = [
    ["key", undefined, {}],
    ["key", 17, {}],
    ["key", "\ud800", {}],
    ["key", new Array(2), {}],
    ["options", "k", 5000],
    ["options", "k", null],
    ["options", "k", new AbortController().signal],
    ["option", "k", { wait: 5 }],
    ["waitMs", "k", { waitMs: Number.NaN }],
    ["waitMs", "k", { waitMs: "5000" }],
    ["waitMs", "k", { waitMs: -1 }],
    ["leaseMs", "k", { leaseMs: Infinity }],
    ["signal", "k", { signal: new AbortController() }],
    ["shared", ["a", "b"], { shared: true }],
    ["autoExtend", "k", { autoExtend: "false" }],
    ["inside", "k", { inside: Promise.resolve() }],
  ];
  for (const [field, keys, options] of cases) {
    assert.throws(() => lockDemand(keys, options as never), { kind: "invalid_input", field });
  }
  assert.throws(() => semaphoreDemand("k", { limit: 1.5 }), { field: "limit" });
  for (const weight of [0, 5, 1.5, "2", null]) {
    assert.throws(() => semaphoreDemand("k", { limit: 4, weight: weight as number }), { field: "weight" });
  }
  for (const demand of [lockDemand, tryDemand])
    assert.throws(() => demand("k", { weight: 1 } as never), { field: "weight" });
  assert.throws(() => tryDemand("k", { waitMs: 5 }), { field: "option" });
});

test("a timeout says why free permits were not enough", async () => {
  const state = { key: "gpu", holders: [{ name: "train", slot: 0 }], holderCount: 1, inUse: 3 };
  const lookups = new HolderLookups(async () => state as never);
  const error = await explainTimeout(lookups, semaphoreDemand("gpu", { limit: 4, weight: 2 }), [], 0);
  assert.match(error.message, /held by "train", with 3 of 4 permits in use, and the call needs 2/);
});
