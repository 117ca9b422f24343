// A service drains on SIGTERM. Its sale and its leader's last save finish under their locks.
import assert from "node:assert/strict";
import { once } from "node:events";
import { setTimeout } from "node:timers/promises";
import { TicketBroker } from "ticketing-client";

const broker = await TicketBroker.fromConfig();
const drained = once(process, "SIGTERM").then(() => broker.drain(60_000));
const sale = await broker.lock("seat");
const waiter = assert.rejects(broker.lock("seat"), { kind: /closed|indeterminate/ });

let saved = false;
const election = broker.lead("scheduler", {}, async (ticket, signal) => {
  process.kill(process.pid, "SIGTERM");
  try {
    await setTimeout(60_000, undefined, { signal });
  } finally {
    await setTimeout(700);
    saved = ticket.held;
  }
});
await assert.rejects(election, { kind: "closed" });
await waiter;
assert.ok(saved && sale.held);
await sale.release();
assert.ok(await drained);

const successor = await TicketBroker.fromConfig();
await successor.withLock(["seat", "scheduler"], { waitMs: 10_000 }, () => {});
