/** Elections, drains, closes, aborts and lost leases in combination. No key stays held, and no error or event is lost. */

import assert from "node:assert/strict";
import { once } from "node:events";
import { test } from "node:test";
import { setTimeout } from "node:timers/promises";
import { Session } from "../src/net/session.js";
import { sleep } from "../src/runtime/waiting.js";
import { connect } from "./model-cluster.js";
import { useSteadyClock } from "./steady-clock.js";

const { stall } = useSteadyClock();

const failure = new Error("cannot flush");
const ENDINGS: Record<string, (signal: AbortSignal) => unknown> = {
  returns: () => {},
  "throws the reason": (signal) => signal.throwIfAborted(),
  "wraps the reason": (signal) => setTimeout(1, 0, { signal }),
  "wraps the reason in its own error": ({ reason }) =>
    Promise.reject(new Error("stopped", { cause: reason })),
  "is cancelled in axios": () => Promise.reject(Object.assign(new Error(), { code: "ERR_CANCELED" })),
  "is aborted in node-fetch": () => Promise.reject(Object.assign(new Error(), { name: "AbortError" })),
  fails: () => Promise.reject(failure),
};
const SILENT = ["returns", "throws the reason", "wraps the reason"];

for (const stop of ["abort", "drain", "close", "abort and drain"]) {
  for (const lease of ["held", "revoked", "lost"]) {
    for (const [name, ending] of Object.entries(ENDINGS)) {
      test(`${stop} ends an election whose lease is ${lease} and whose work ${name}`, async (context) => {
        const { cluster, broker, warnings } = await connect(context);
        const controller = new AbortController();
        let terms = 0;
        const error = await broker
          .lead("key", { signal: controller.signal }, async (ticket, signal) => {
            terms++;
            if (lease !== "held") cluster.held.clear();
            if (lease === "lost") await ticket.extend();
            if (stop.includes("abort")) controller.abort();
            if (stop.includes("drain")) broker.drain(Infinity);
            if (stop === "close") broker.close();
            await ending(signal);
          })
          .catch((error) => error);
        assert.deepEqual([terms, cluster.held.size], [1, 0]);
        if (stop.includes("abort")) {
          const logged = warnings.filter((line) => line.includes("leader's work"));
          assert.deepEqual([error, logged.length], [undefined, SILENT.includes(name) ? 0 : 1]);
        } else {
          assert.deepEqual([error.kind, error.cause], ["closed", name === "fails" ? failure : undefined]);
          const logged = warnings.filter((line) => line.includes("stopped while the broker was closing"));
          assert.equal(logged.length, SILENT.includes(name) || name === "fails" ? 0 : 1);
        }
      });
    }
  }
}

test("without a logger, a failure after a lost lease becomes a process warning", async (context) => {
  const { cluster, broker } = await connect(context, { logger: undefined });
  const warn = context.mock.method(process, "emitWarning", () => {});
  await broker.lead("key", {}, ({ token }) => {
    if (token === 1n && cluster.held.delete("key")) throw failure;
  });
  assert.match(String(warn.mock.calls[0]?.arguments[0]), /cannot flush/);
});

test("neither a close nor a shorter drain cuts a drain short", async (context) => {
  const { cluster, broker } = await connect(context);
  const ticket = await broker.lock("work");
  const calls: Promise<unknown>[] = [];
  const election = broker.lead("key", {}, async (_, signal) => {
    signal.addEventListener("abort", () => calls.push(broker.close()));
    await Promise.all([once(signal, "abort"), calls.push(broker.drain(Infinity))]);
  });
  await assert.rejects(election, { kind: "closed" });
  calls.push(broker.close(), broker.drain(1));
  assert.equal(await Promise.race([...calls, setTimeout(50, "waiting")]), "waiting");
  assert.ok((await ticket.extend()) && (await ticket.release()));
  assert.deepEqual([await Promise.all(calls), cluster.held.size], [[undefined, true, undefined, true], 0]);
});

test("a holder that awaits close waits only for the drain's deadline", async (context) => {
  const { broker } = await connect(context);
  await broker.lock("key");
  assert.deepEqual(await Promise.all([broker.drain(20), broker.close()]), [false, undefined]);
});

test("a failed release is logged although the work's error hides it, and delays no drain", async (context) => {
  const { cluster, broker, warnings } = await connect(context);
  const work = broker.withLock("key", { leaseMs: 250_000 }, () => {
    cluster.stop();
    throw failure;
  });
  await assert.rejects(work, failure);
  assert.ok(await broker.drain(1000));
  assert.ok(warnings.some((line) => line.includes('"key" may stay held')));
});

test("an asynchronous hook has the last events when the drain returns", async (context) => {
  const seen: string[] = [];
  const { broker } = await connect(context, {
    onEvent: async ({ kind }) => seen.push(await setTimeout(5, kind)),
  });
  (await broker.lock("key")).release();
  await broker.drain(Infinity);
  assert.deepEqual([seen.includes("ended"), seen.at(-1)], [true, "session_ended"]);
});

test("a hook may await close", { timeout: 60_000 }, async (context) => {
  let close = async () => {};
  const { broker } = await connect(context, { onEvent: ({ kind }) => kind === "ended" && close() });
  const closed = new Promise<void>((resolve) => {
    close = () => broker.close().then(resolve);
  });
  await broker.withLock("key", () => {});
  await closed;
  await assert.rejects(broker.lock("key"), { kind: "closed" });
});

test("a stall leads to an extension before a third of the lease has passed", async (context) => {
  const { broker } = await connect(context);
  await using ticket = await broker.lock("key", { leaseMs: 10_000 });
  const write = context.mock.method(Session.prototype, "sendRepeatable");
  stall(2100);
  await setTimeout(20);
  assert.deepEqual([write.mock.calls[0]?.arguments[0]?.op, ticket.held], ["extend", true]);
});

test("a drain waits for a leader that has lost its lease", async (context) => {
  const { cluster, broker } = await connect(context);
  const election = broker.lead("key", {}, async (ticket) => {
    cluster.held.clear();
    await ticket.extend();
    const waiting = sleep(700, undefined).then(() => "waiting");
    assert.equal(await Promise.race([broker.drain(Infinity), waiting]), "waiting");
  });
  await assert.rejects(election, (error: Error) => error.cause === undefined);
});

test("a drain waits for a leader that has only started it", async (context) => {
  const { broker } = await connect(context);
  const steps: string[] = [];
  let handler: unknown;
  const election = broker.lead("key", {}, async () => {
    handler = broker.drain(Infinity).then(() => steps.push("drained"));
    steps.push(await setTimeout(100, "saved"));
  });
  await assert.rejects(election, { kind: "closed" });
  await handler;
  assert.deepEqual(steps, ["saved", "drained"]);
});

test("leaders that await a drain wait for other tickets, but not for each other", async (context) => {
  const { cluster, broker } = await connect(context);
  const other = await broker.lock("other");
  const results: unknown[] = [];
  let terms = 0;
  const elections = ["a", "b"].map((key) =>
    broker.lead(key, {}, async (ticket, signal) => {
      if (++terms === 1) await once(signal, "abort");
      else setTimeout(100).then(() => other.release());
      results.push([await broker.drain(20_000), ticket.held, cluster.held.has("other")]);
    }),
  );
  await Promise.allSettled(elections);
  assert.deepEqual(results, Array(2).fill([true, true, false]));
});

for (const wrapped of [false, true]) {
  test(`a lock that the drain refuses is a failure${wrapped ? ", also if the work wraps it" : ""}`, async (context) => {
    const { broker } = await connect(context);
    const election = broker.lead("key", {}, async () => {
      broker.drain(Infinity);
      await broker.lock("ledger").catch((cause) => {
        throw wrapped ? new Error("not saved", { cause }) : cause;
      });
    });
    await assert.rejects(election, (error: Error) => error.cause !== undefined);
  });
}

test("a clean stop quotes the error that wraps it", async (context) => {
  const { broker } = await connect(context);
  const election = broker.lead("key", {}, (_ticket, signal) => {
    broker.drain(Infinity);
    throw new Error("not saved", { cause: signal.reason });
  });
  await assert.rejects(election, (error: Error) => !error.cause && error.message.endsWith("not saved"));
});

test("a drain that ends a leader's wait for another lock is a clean stop, also if wrapped", async (context) => {
  const { broker, warnings } = await connect(context);
  const busy = await broker.lock("busy");
  const election = broker.lead("key", {}, async () => {
    const order = broker.lock("busy", { waitMs: Infinity });
    broker.drain(Infinity);
    await order.catch((cause) => Promise.reject(new Error("no order", { cause })));
  });
  await assert.rejects(election, (error: Error) => !error.cause && error.message.endsWith("no order"));
  await busy.release();
  await broker.close();
  assert.ok(warnings.some((line) => line.endsWith("no order")));
});

for (const checks of [true, false]) {
  test(`a leader that retries its wait ${checks ? "stops cleanly with" : "fails without"} a look at its signal`, async (context) => {
    const { broker } = await connect(context);
    await using _busy = await broker.lock("busy");
    const election = broker.lead("key", {}, async (_ticket, signal) => {
      let cause: unknown;
      for (let attempt = 0; attempt < 3; attempt++) {
        if (checks) signal.throwIfAborted();
        const order = broker.lock("busy", { waitMs: Infinity });
        broker.drain(Infinity);
        cause = await order.catch((error) => error);
      }
      throw new Error("no order", { cause });
    });
    await assert.rejects(election, (error: Error) => !error.cause === checks);
  });
}

for (const name of ["AbortError", "TimeoutError"]) {
  const clean = name === "AbortError";
  test(`another signal's ${name} is ${clean ? "a clean stop" : "a failure"}`, async (context) => {
    const { broker, warnings } = await connect(context);
    const election = broker.lead("key", {}, () => {
      broker.drain(Infinity);
      throw new DOMException("the poll ended", name);
    });
    await assert.rejects(
      election,
      (error: Error) => !error.cause === clean && /the poll ended/.test(error.message),
    );
    await broker.close();
    assert.equal(
      warnings.some((line) => line.endsWith("the poll ended")),
      clean,
    );
  });
}
