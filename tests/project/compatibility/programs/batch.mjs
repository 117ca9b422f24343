// An import locks all its rows at once, and does synchronous work under each lock.
// Together they block the event loop for longer than their wait.
import assert from "node:assert/strict";
import { TicketBroker } from "ticketing-client";

const ROWS = 3000;
const broker = await TicketBroker.fromConfig();
const imported = new Set();

function importRow(ticket) {
  Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 2);
  imported.add(ticket.key);
}

const keys = Array.from({ length: ROWS }, (_, row) => `row/${row}`);
await Promise.all(keys.map((key) => broker.withLock(key, { waitMs: 1000 }, importRow)));
assert.equal(imported.size, ROWS);
