/**
 * Searches for faults that need two events at once. Whatever meets a call, the invariants are the same: no two callers
 * hold a key, every call ends with an expected result, and nothing stays held or queued afterwards.
 *
 * The seed fixes the choices but not the timing. FAULT_SEEDS=100 runs a longer search.
 */

import assert from "node:assert/strict";
import { once } from "node:events";
import { type AddressInfo, connect, createServer } from "node:net";
import { pipeline } from "node:stream";
import { test } from "node:test";
import { setImmediate, setTimeout } from "node:timers/promises";
import fc from "fast-check";
import { acquire } from "../src/acquire.js";
import { Client } from "../src/client.js";
import { lockDemand } from "../src/demand.js";
import { type Ticket, TicketBroker, TicketError } from "../src/index.js";
import { Access } from "../src/net/access.js";
import { Pool } from "../src/net/pool.js";
import { Telemetry } from "../src/runtime/telemetry.js";
import { ModelCluster } from "./model-cluster.js";

const pause = fc.constantFrom(0, 0, 1, 3, 20);
const call = fc.record({
  key: fc.constantFrom("a", "b", "c"),
  waitMs: fc.constantFrom(0, Infinity, Infinity),
  confirmRelease: fc.boolean(),
  abortAfter: fc.option(pause, { freq: 2 }),
  extend: fc.boolean(),
  workMs: pause,
});
const fault = fc.record({
  kind: fc.constantFrom("planned", "crash", "reset"),
  step: fc.constantFrom(1 as const, 2 as const),
  afterMs: fc.constantFrom(0, 1, 10, 100),
});

const wait = (ms: number) => (ms === 0 ? setImmediate() : setTimeout(ms));

async function search(seed: number): Promise<void> {
  const cluster = new ModelCluster();
  await cluster.start();
  const broker = new TicketBroker({ addrs: cluster.addresses });
  const working = new Set<string>();
  let grants = 0;

  async function work(ticket: Ticket, extend: boolean, ms: number): Promise<void> {
    assert.equal(cluster.held.get(ticket.key)?.token, ticket.token);
    assert.ok(!working.has(ticket.key));
    working.add(ticket.key);
    grants++;
    await Promise.all([wait(ms), extend && ticket.extend()]).finally(() => working.delete(ticket.key));
    assert.equal(cluster.held.get(ticket.key)?.token, ticket.token);
  }

  async function caller(number: number): Promise<void> {
    for (const { key, abortAfter, extend, workMs, ...options } of await fc.sample(call, {
      seed: 100 * seed + number,
      numRuns: 15,
    })) {
      const controller = new AbortController();
      if (abortAfter !== null) wait(abortAfter).then(() => controller.abort("aborted"));
      await broker
        .withLock(key, { ...options, leaseMs: 250_000, signal: controller.signal }, (ticket) =>
          work(ticket, extend, workMs),
        )
        .catch((error) => {
          const expected = options.waitMs === 0 ? ["timeout", "indeterminate", "not_connected"] : [];
          if (error !== "aborted" && !(error instanceof TicketError && expected.includes(error.kind))) {
            throw error;
          }
        });
    }
  }

  // Few enough that the back-off from short sessions stays far below the five seconds of a release.
  async function upset(): Promise<void> {
    for (const { kind, step, afterMs } of await fc.sample(fault, { seed, numRuns: 4 })) {
      await wait(afterMs);
      if (kind === "reset") for (const socket of cluster.sockets.keys()) socket.destroy();
      else cluster.changeLeader(step, kind === "planned");
    }
  }

  try {
    await broker.waitReady();
    await Promise.all([upset(), ...Array.from({ length: 12 }, (_, number) => caller(number))]);
    await broker.close();
    assert.deepEqual([[...cluster.held.keys()], cluster.waiters.length], [[], 0]);
    assert.ok(grants > 0);
  } finally {
    await broker.close();
    cluster.stop();
  }
}

for (let seed = 1; seed <= Number(process.env.FAULT_SEEDS ?? 8); seed++) {
  test(`aborts, resets and leader changes leave nothing held, seed ${seed}`, { timeout: 120_000 }, () =>
    search(seed),
  );
}

test("a leader change does not visit every waiter once for each waiter", async (context) => {
  const waiters = 500;
  const cluster = new ModelCluster();
  await cluster.start();
  const telemetry = new Telemetry(undefined, undefined);
  const access = new Access({ addrs: cluster.addresses }, undefined, telemetry);
  const client = new Client({ access, telemetry, hello: Buffer.from("H\n"), allowFutureDomain: false });
  context.after(() => client.drain(0).finally(() => cluster.stop()));
  const untilQueued = async () => {
    while (cluster.waiters.length < waiters) await setTimeout(10);
  };

  cluster.held.set("key", { token: 1n, owner: 1n });
  for (let count = 0; count < waiters; count++)
    acquire(client, lockDemand("key", { waitMs: Infinity })).catch(() => {});
  await untilQueued();
  let rounds = 0;
  client.cluster.observers.add(() => rounds++);
  cluster.changeLeader(1, true);
  await untilQueued();
  assert.ok(rounds < waiters / 10, `${rounds} rounds`);
});

test("after a freeze, a connection to a follower does not replace the last one to the leader", async (context) => {
  const cluster = new ModelCluster();
  await cluster.start();
  let accepted = 0;
  const balancer = createServer((socket) => {
    const port = Number(cluster.addresses[accepted++ === 0 ? 0 : 1]?.split(":")[1]);
    pipeline(socket, connect(port, "127.0.0.1"), socket, () => {});
  });
  await once(balancer.listen(0, "127.0.0.1"), "listening");
  // Without this, the broker would follow the hint from one loopback address to another, past the balancer.
  context.mock.method(Pool.prototype, "follow", () => {});
  const broker = new TicketBroker({ addrs: `127.0.0.1:${(balancer.address() as AddressInfo).port}` });
  context.after(async () => {
    await broker.close();
    cluster.stop();
    balancer.close();
  });

  const ticket = await broker.lock("key");
  Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 4100);
  await setTimeout(500);
  assert.ok(await ticket.extend());
});

test("a try-lock is not refused because of the broker's own abandoned request", async (context) => {
  const cluster = new ModelCluster();
  await cluster.start();
  cluster.cancelDelayMs = 100;
  const broker = new TicketBroker({ addrs: cluster.addresses });
  context.after(() => broker.close().finally(() => cluster.stop()));
  await broker.waitReady();

  const controller = new AbortController();
  const abandoned = assert.rejects(broker.tryLock("key", { signal: controller.signal }));
  controller.abort();
  assert.ok(await broker.tryLock("key"));
  await abandoned;
});
