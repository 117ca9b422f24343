/** A caller that gives up costs little, and new acquires never delay a holder. */

import assert from "node:assert/strict";
import { test } from "node:test";
import { setTimeout } from "node:timers/promises";
import { HolderLookups } from "../src/explanation.js";
import { LockTimeoutError, TicketBroker } from "../src/index.js";
import { Backlog } from "../src/net/backlog.js";
import { Session } from "../src/net/session.js";
import { connect } from "./model-cluster.js";
import { useSteadyClock } from "./steady-clock.js";

useSteadyClock();

async function until(condition: () => unknown): Promise<void> {
  while (!condition()) await setTimeout(1);
}

test("a broker's first call gets a free key with the shortest wait", async (context) => {
  const { cluster } = await connect(context);
  await using broker = new TicketBroker({ addrs: cluster.addresses });
  assert.ok(await broker.withLock("key", { waitMs: 0.1 }, (ticket) => ticket.held));
});

test("a burst and the calls beside it are served in order, although their waits end in the backlog", async (context) => {
  const { cluster, broker } = await connect(context);
  context.mock.getter(Session.prototype, "roundTripMs", () => 0);
  cluster.inspectionDelayMs = 150;
  const burst = Array.from({ length: 4200 }, (_, index) =>
    broker.lock(`seat/${index}`, { waitMs: index < 1024 ? 30_000 : 1 }),
  );
  await burst[1100];
  for (const waitMs of [0, 1, Infinity]) burst.push(broker.lock(`beside/${waitMs}`, { waitMs }));
  assert.ok((await Promise.all(burst)).every(({ token }, index) => token === BigInt(index + 1)));
});

test("calls in the backlog report an outage if the leader falls silent", async (context) => {
  const { cluster, broker } = await connect(context);
  context.mock.getter(Session.prototype, "windowFull", () => true);
  await assert.rejects(broker.lock("key", { waitMs: 1 }), { kind: "timeout", unavailable: true });
  assert.equal(cluster.served, "");
});

test("the send window grows with the round trip", async (context) => {
  for (const [roundTripMs, size] of [
    [1, 1024],
    [25, 2048],
  ] as const) {
    const { broker } = await connect(context);
    context.mock.getter(Session.prototype, "roundTripMs", () => roundTripMs);
    const send = context.mock.method(Session.prototype, "sendAcquire");
    const burst = Array.from({ length: size + 1 }, (_, index) => broker.lock(`seat/${index}`));
    assert.equal(send.mock.callCount(), size);
    context.mock.reset();
    await Promise.all(burst);
  }
});

test("only many late arrivals that wait for long saturate the backlog", () => {
  for (const [count, arrived, waited, saturated] of [
    [2000, 2100, 1100, true],
    [2000, 1900, 60_000, false],
    [2000, 2100, 900, false],
    [10, 2100, 1100, false],
  ] as const) {
    const backlog = new Backlog();
    const sent = () => backlog.delete(sent);
    backlog.add(sent, 0);
    const calls = Array.from({ length: count }, () => () => {});
    for (const call of calls) backlog.add(call, arrived);
    backlog.windowOpened(arrived + waited);
    assert.equal(backlog.isTooSlowFor(1000), saturated);
    assert.equal(backlog.isTooSlowFor(30_000), false);
    for (const call of calls) backlog.delete(call);
    for (const call of calls) backlog.add(call, arrived + waited);
    assert.equal(backlog.isTooSlowFor(1000), false);
  }
});

test("a refusal from a long queue is a timeout, and costs no inspection", async (context) => {
  const { cluster, broker } = await connect(context);
  await broker.lock("key");
  const refused = broker.lock("key").catch((error) => error);
  await until(() => cluster.waiters.length);
  cluster.timeOut("F");
  const error = await refused;
  assert.ok(error instanceof LockTimeoutError);
  assert.deepEqual([error.kind, error.unavailable, cluster.served], ["timeout", false, "WW"]);
});

for (const step of [0, 1] as const) {
  test(`a wait that ends just before node ${step} announces itself is no outage`, async (context) => {
    const { cluster, broker, warnings } = await connect(context);
    context.mock.getter(Session.prototype, "patienceMs", () => 5000);
    await broker.lock("key");
    let ended = false;
    const waiting = broker.lock("key", { waitMs: 0.1 }).finally(() => {
      ended = true;
    });
    const verdict = assert.rejects(waiting, { kind: "timeout", unavailable: false });
    await until(() => cluster.waiters.length);
    cluster.timeOut("V");
    await setTimeout(20);
    cluster.changeLeader(step, true);
    await until(() => ended || cluster.waiters.length);
    cluster.timeOut();
    await verdict;
    assert.deepEqual(warnings, []);
  });
}

test("timeouts share a look-up only if it is recent and followed the start of their call", () => {
  const lookups = new HolderLookups(() => new Promise(() => {}));
  const first = lookups.get("key", 0, 100);
  assert.equal(lookups.get("key", 99, 599), first);
  const second = lookups.get("key", 101, 599);
  assert.notEqual(second, first);
  assert.notEqual(lookups.get("key", 0, 1100), second);
  const others = Array.from({ length: 2000 }, (_, index) => lookups.get(`${index}`, 0, 1100));
  assert.equal(others.filter(Boolean).length, 997);
});

for (const planned of [true, false]) {
  test(`the backlog follows a leader change, planned: ${planned}`, async (context) => {
    const { cluster, broker } = await connect(context);
    const burst = Array.from({ length: 1200 }, (_, index) => broker.lock(`seat/${index}`));
    if (!planned) for (const socket of cluster.sockets.keys()) socket.destroy();
    cluster.changeLeader(1, planned);
    assert.equal((await Promise.all(burst)).length, cluster.held.size);
  });
}

for (const next of ["timeout", "grant", "silence", "close"]) {
  test(`an abort at the end of the wait leaves nothing behind after a ${next}`, {
    timeout: 60_000,
  }, async (context) => {
    const { cluster, broker } = await connect(context);
    const holder = await broker.lock("key");
    const controller = new AbortController();
    const waiting = broker.lock("key", { waitMs: 1, signal: controller.signal });
    controller.abort("left");
    await assert.rejects(waiting, (reason) => reason === "left");
    await until(() => cluster.served.startsWith("WW"));
    if (next === "timeout") cluster.timeOut();
    if (next === "silence") await until(() => cluster.served.includes("C"));
    if (next === "close") broker.drain(Infinity);
    await holder.release();
    await until(() => cluster.held.size + cluster.waiters.length === 0);
    await broker.close();
    assert.equal(cluster.served.includes("C"), next === "silence" || next === "close");
  });
}

test("a slow cancel is not repeated, and does not close a session that serves", async (context) => {
  const { cluster, broker, warnings } = await connect(context);
  context.mock.method(Session.prototype, "serves", () => true);
  const send = context.mock.method(Session.prototype, "sendRepeatable");
  cluster.held.set("key", { token: 1n, owner: 1n });
  cluster.cancelDelayMs = 3100;
  await Promise.all([assert.rejects(broker.lock("key")), broker.close()]);
  assert.deepEqual([send.mock.callCount(), warnings], [1, []]);
});

test("a loop that retries after the limit on waiting lets the holder release", async (context) => {
  const { broker } = await connect(context);
  const holder = await broker.lock("key");
  const first = broker.withLock("key", { maxWaiting: 1 }, () => {});
  assert.equal(await broker.tryLock("key", { maxWaiting: 1 }), null);
  setImmediate(() => holder.release());
  let refusals = 0;
  const refused = (error: Error) => {
    assert.match(error.message, /maxWaiting/);
    return ++refusals;
  };
  while (await broker.withLock("key", { maxWaiting: 1 }, () => 0).catch(refused));
  await first;
  assert.ok(refusals > 0);
});

test("a refusal is marked from any call's outage until the leader speaks", async (context) => {
  const { cluster, broker } = await connect(context);
  const holder = await broker.lock("key");
  const admitted = broker.withLock("key", { maxWaiting: 1 }, () => {});
  const refusal = () => broker.lock("key", { maxWaiting: 1 }).catch((error) => error.unavailable);
  assert.equal(await refusal(), false);
  const silence = [...cluster.sockets.keys()];
  for (const socket of silence) socket.cork();
  await assert.rejects(broker.lock("other", { waitMs: 1 }), { unavailable: true });
  assert.equal(await refusal(), true);
  for (const socket of silence) socket.uncork();
  await holder.extend();
  assert.equal(await refusal(), false);
  await Promise.all([holder.release(), admitted]);
});

test("automatic extension stops at its limit", async (context) => {
  const { cluster, broker } = await connect(context);
  const ticket = await broker.lock("key", { leaseMs: 1000, autoExtendMs: 900 });
  await until(() => ticket.lost);
  assert.match(ticket.signal.reason.message, /limit of autoExtendMs/);
  assert.equal(cluster.served, "WXX");
});

test("the limit on waiting must be a positive integer", async (context) => {
  const { broker } = await connect(context);
  for (const maxWaiting of [0, -1, 1.5, Number.NaN, "1" as never, null as never]) {
    await assert.rejects(broker.lock("key", { maxWaiting }), { kind: "invalid_input", field: "maxWaiting" });
  }
});
