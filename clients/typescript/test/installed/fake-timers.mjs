// tests/libraries/typescript runs this in Jest, Vitest and node:test, with the lines that define `test`, `fake` and `restore` in front.
import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { promisify } from "node:util";
import { TicketBroker } from "ticketing-client";

async function untilTrue(condition) {
  // A child process is the one pause that no fake timer reaches.
  while (!condition()) await promisify(execFile)("sleep", ["0.1"]);
}

test("locks, waits, extensions and events work under fake timers and after them", async () => {
  const key = `fake-timers/${process.pid}`;
  const events = [];
  const extensions = () => events.filter(({ detail }) => detail === "extended").length;
  fake(); // It also sets the date to 1970, from where every cluster seems to be in the future.
  const broker = await TicketBroker.fromConfig({ onEvent: (event) => events.push(event) });
  await broker.withLock(key, { leaseMs: 4000, confirmRelease: false }, async () => {
    await assert.rejects(broker.lock(key, { waitMs: 50 }), { kind: "timeout" });
    await untilTrue(() => extensions() > 0);
  });
  restore();
  const earlier = extensions();
  await broker.withLock(key, { leaseMs: 4000 }, () => untilTrue(() => extensions() > earlier));
  await broker.close();
  assert.ok(events.every(({ time }) => time > 1e12));
});
