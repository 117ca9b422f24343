/** A caller that gives up costs little, and new acquires never delay a holder. */

import assert from "node:assert/strict";
import { test } from "node:test";
import { setTimeout } from "node:timers/promises";
import { TicketBroker } from "../src/index.js";
import { Session } from "../src/net/session.js";
import { connect } from "./model-cluster.js";

async function until(condition: () => unknown): Promise<void> {
  while (!condition()) await setTimeout(1);
}

test("a broker's first call gets a free key with the shortest wait", async (context) => {
  const { cluster } = await connect(context);
  await using broker = new TicketBroker({ addrs: cluster.addresses });
  assert.ok(await broker.withLock("key", { waitMs: 0.1 }, (ticket) => ticket.held));
});

test("a burst is served in order, and only impatient calls are refused meanwhile", async (context) => {
  const { cluster, broker } = await connect(context);
  cluster.inspectionDelayMs = 150;
  const burst = Array.from({ length: 3000 }, (_, index) => broker.lock(`seat/${index}`));
  await burst[800];
  const hasty = broker.lock("hasty", { waitMs: 100 });
  burst.push(broker.lock("patient", { waitMs: Infinity }));
  await assert.rejects(hasty, { kind: "busy", unavailable: false });
  cluster.inspectionDelayMs = 0;
  assert.ok((await Promise.all(burst)).every(({ token }, index) => token === BigInt(index + 1)));
  assert.ok(await broker.tryLock("hasty"));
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
