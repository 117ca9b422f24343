/**
 * Work that blocks the event loop for over four seconds puts every session in doubt. The invariant: on a healthy cluster,
 * the doubt holds back no request for good, and a due extension goes out in the loop's next iteration.
 */

import assert from "node:assert/strict";
import { describe, test } from "node:test";
import { runProgram } from "./program.js";

const PAUSES = {
  immediate: "new Promise((resolve) => setImmediate(resolve))",
  timer: "new Promise((resolve) => setTimeout(resolve))",
  file: "stat('.')",
};

describe("a blocked event loop", { concurrency: true }, () => {
  for (const [name, pause] of Object.entries(PAUSES)) {
    // The extension is due in the second slice. If it waited for the end of the third, its reply would be read too late.
    test(`slices below a third of the lease keep it, with a ${name} between them`, async () => {
      const output = await runProgram(`import { stat } from "node:fs/promises";
        await broker.withLock("sliced/${name}", { leaseMs: 16_000 }, async () => {
          for (let slice = 0; slice < 4; slice++) { block(4100); await ${pause}; }
        });
        console.log("kept");`);
      assert.equal(output, "kept");
    });
  }

  test("a loss names the event loop, even if an extension was on its way", async () => {
    const output = await runProgram(`const ticket = await broker.lock("blamed", { leaseMs: 6000 });
      block(2100);
      await new Promise((resolve) => setTimeout(resolve));
      block(6100);
      console.log(ticket.signal.reason.message);`);
    assert.match(output, /event loop was blocked.* for about \d+ s .*worker thread/);
  });

  test("every kind of call ends while the slices go on", async () => {
    const output = await runProgram(`
      const [released, extended] = await Promise.all([broker.lock("calls/0"), broker.lock("calls/1")]);
      block(4100);
      const calls = {
        release: released.release(),
        extend: extended.extend(),
        inspect: broker.inspect("calls/1"),
        watch: broker.watch("calls/1").next(),
        lock: broker.lock("calls/2", { waitMs: Infinity }),
        shortWait: broker.lock("calls/3", { waitMs: 100 }),
        tryLock: broker.tryLock("calls/4"),
        waitReady: broker.waitReady().then(() => true),
      };
      const open = new Set(Object.keys(calls));
      for (const name of open) calls[name].then((result) => result && open.delete(name));
      for (let slice = 0; slice < 3 && open.size > 0; slice++) { await null; block(4100); await ${PAUSES.immediate}; }
      console.log("open:", ...open);`);
    assert.equal(output, "open:");
  });

  test("a release that is written after its five seconds is still confirmed", async () => {
    const output = await runProgram(`const releasing = (await broker.lock("late/release")).release();
      block(5100);
      console.log(await releasing);`);
    assert.equal(output, "true");
  });

  test("a short wait that is written late does not report an outage", async () => {
    // The usual patience of 500 ms would turn a pause of the node into an outage. The block must outlast the patience.
    const session = JSON.stringify(require.resolve("../../src/net/session.js"));
    const output = await runProgram(`import { Session } from ${session};
      Object.defineProperty(Session.prototype, "patienceMs", { value: 2500 });
      await broker.lock("late/wait");
      const waiting = broker.lock("late/wait", { waitMs: 100 });
      block(3000);
      await waiting.catch((error) => console.log(error.kind, error.unavailable));`);
    assert.equal(output, "timeout false");
  });

  test("the end of a `using` block writes the release before the next statement", async () => {
    await runProgram(`(await broker.lock("using", { leaseMs: 250_000 }))[Symbol.dispose](); process.exit();`);
    assert.equal(await runProgram(`console.log((await broker.lock("using")).held)`), "true");
  });
});
