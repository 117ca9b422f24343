import assert from "node:assert/strict";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { setTimeout } from "node:timers/promises";
import { inspect } from "node:util";
import { Worker } from "node:worker_threads";
import * as library from "../src/index.js";
import { httpStatus, LockTimeoutError, StaleTokenError, TicketError } from "../src/index.js";
import { fakeTicket } from "../src/testing/index.js";
import { connect } from "./model-cluster.js";

test("an error has the HTTP status of every library", () => {
  const vectors = join(__dirname, "../../../../tests/conformance/vectors/http_status.json");
  const { cases } = JSON.parse(readFileSync(vectors, "utf8"));
  assert.ok(cases.length > 0);
  for (const { kind, unavailable, status } of cases) {
    const error = new TicketError(kind, "", { unavailable });
    assert.deepEqual([error.httpStatus, httpStatus(new Error("", { cause: error }))], [status, status], kind);
  }
  const cycle = new Error();
  cycle.cause = cycle;
  assert.deepEqual(
    [new StaleTokenError("key", 1n, 2n), cycle, null, "text"].map(httpStatus),
    [503, 500, 500, 500],
  );
});

test("an abort that a lost lease causes is 503", async () => {
  const ticket = fakeTicket("key");
  ticket.lose();
  assert.equal(await setTimeout(1, 0, { signal: ticket.signal }).catch(httpStatus), 503);
});

test("the status is not in an error's JSON, and a program can still set its own", () => {
  const error = new LockTimeoutError("held");
  assert.ok(!("httpStatus" in error.toJSON()));
  assert.equal(Object.assign(error, { httpStatus: 409 }).toJSON().httpStatus, 409);
  // A program may also have given all errors a getter of this name.
  const original = Object.getOwnPropertyDescriptor(TicketError.prototype, "httpStatus") ?? {};
  Object.defineProperty(TicketError.prototype, "httpStatus", { get: () => 418 });
  const replaced = new LockTimeoutError("held").httpStatus;
  Object.defineProperty(TicketError.prototype, "httpStatus", original);
  assert.equal(replaced, 418);
});

test("every public error can be logged as JSON, and cloned", () => {
  const errors = [
    new library.InvalidInputError("key", "", "a key"),
    new library.LeaseLostError("key", 1n),
    new LockTimeoutError("held"),
    new library.NoTransactionError(),
    new library.StaleSnapshotError("key"),
    new StaleTokenError("key", 1n, 2n),
    new TicketError("closed", "closed", { cause: new StaleTokenError("key", 1n, 2n) }),
  ];
  assert.deepEqual(
    errors.map((error) => JSON.parse(JSON.stringify({ error })).error.name),
    Object.keys(library)
      .filter((name) => name.endsWith("Error"))
      .sort(),
  );
  for (const error of errors) assert.equal(structuredClone(error).message, error.message);
  // BullMQ serializes a copy of the error's own properties.
  for (const error of errors) {
    const own = Object.getOwnPropertyNames(error).map((name) => [name, Reflect.get(error, name)]);
    const copy = JSON.parse(JSON.stringify(Object.fromEntries(own)));
    for (const name of ["name", "message", "kind", "unavailable"])
      assert.equal(copy[name], Reflect.get(error, name));
  }
});

test("an error's tokens are bigints, and decimal strings in its JSON", () => {
  const [lost, stale] = [new library.LeaseLostError("key", 1n), new StaleTokenError("key", 2n, 3n)];
  assert.deepEqual([lost.token, stale.token, stale.mark], [1n, 2n, 3n]);
  assert.deepEqual([lost.toJSON().token, stale.toJSON().token, stale.toJSON().mark], ["1", "2", "3"]);
});

test("a spread and a log line keep an error's tokens, and gain no method", () => {
  const [lost, stale] = [new library.LeaseLostError("key", 1n), new StaleTokenError("key", 2n, 3n)];
  const fields = { name: "LeaseLostError", kind: "lease_lost", unavailable: false, key: "key", token: 1n };
  assert.deepEqual({ ...lost }, fields);
  assert.deepEqual({ ...stale }, { name: "StaleTokenError", key: "key", token: 2n, mark: 3n });
  assert.match(inspect(stale), /^ {2}mark: 3n/m);
});

test("a worker thread can post a copy of an error's own properties", async () => {
  const source = `
    const error = new (require(${JSON.stringify(require.resolve("../src/index.js"))}).LeaseLostError)("key", 1n);
    const own = Object.getOwnPropertyNames(error).map((name) => [name, error[name]]);
    require("node:worker_threads").parentPort.postMessage(Object.fromEntries(own));`;
  const [copy] = await once(new Worker(source, { eval: true }), "message");
  assert.equal(copy.token, 1n);
});

test("a long lease is refused with its remedy", async (context) => {
  const { broker } = await connect(context);
  await assert.rejects(broker.lock("key", { leaseMs: 600_000 }), {
    field: "leaseMs",
    message: /autoExtendMs: 600000/,
  });
  for (const options of [{ autoExtendMs: -1 }, { autoExtendMs: 5000, autoExtend: false }]) {
    await assert.rejects(broker.lock("key", options), { field: "autoExtendMs" });
  }
});

test("a lease in seconds works, and gets one warning even without a logger", async (context) => {
  const { broker } = await connect(context, { logger: undefined });
  const warn = context.mock.method(process, "emitWarning", () => {});
  for (const leaseMs of [100, 30, 5]) await (await broker.lock("key", { leaseMs })).release();
  assert.equal(warn.mock.callCount(), 1);
  assert.match(String(warn.mock.calls[0]?.arguments[0]), /write leaseMs: 30000/);
});
