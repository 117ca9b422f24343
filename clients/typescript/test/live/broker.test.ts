/** What is particular to JavaScript, on a real node. tests/libraries/typescript starts the node and sets TICKETING_CONFIG. */

import assert from "node:assert/strict";
import { AsyncLocalStorage } from "node:async_hooks";
import { getEventListeners, once } from "node:events";
import { after, before, test } from "node:test";
import { setImmediate, setTimeout } from "node:timers/promises";
import {
  type BrokerEvent,
  type DetailedEvent,
  LeaseLostError,
  LockTimeoutError,
  type Ticket,
  TicketBroker,
} from "../../src/index.js";
import { runProgram } from "./program.js";

let broker: TicketBroker;
before(async () => {
  broker = await TicketBroker.fromConfig({ name: "live" });
  await broker.waitReady();
});
after(() => broker.close());

const holders = async (key: string) => (await broker.inspect(key)).holderCount;
const blockEventLoop = (ms: number) => Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, ms);

async function untilWaiting(key: string, count: number): Promise<void> {
  while ((await broker.inspect(key)).waiting !== count) await setTimeout(10);
}

/** Ends a grant behind its holder's back. */
async function steal({ key, token }: Ticket): Promise<void> {
  await (await broker.adopt(key, token)).release();
}

test("a block returns its result or its own error, and releases either way", async () => {
  assert.equal(await broker.withLock("block", (ticket) => typeof ticket.token), "bigint");
  const failure = new Error("the work failed");
  const failing = broker.withLock("block", { waitMs: 0 }, async (ticket) => {
    await steal(ticket);
    throw failure;
  });
  await assert.rejects(failing, failure);
  {
    await using ticket = await broker.lock("block", { waitMs: 0 });
    assert.equal(JSON.parse(JSON.stringify(ticket)).token, String(ticket.token));
    assert.equal(await broker.tryLock("block"), null);
  }
  {
    using ticket = await broker.tryLock("block");
    assert.ok(ticket);
  }
  assert.equal(await broker.withSemaphore("block", { limit: 2, waitMs: 0 }, (ticket) => ticket.slot), 0);
  assert.equal(await holders("block"), 0);
});

test("work that ends after a loss gets an error, even if only the release reveals it", async () => {
  await assert.rejects(broker.withLock("stolen", steal), LeaseLostError);
});

test("after a blocked event loop, every check reports the loss before a timer has run", async () => {
  const checks: ((ticket: Ticket, signal: AbortSignal) => boolean)[] = [
    (ticket) => ticket.lost,
    (ticket) => ticket.remainingMs === 0,
    (_, signal) => signal.aborted,
    (_, signal) => signal.reason instanceof LeaseLostError,
    (_, signal) => assert.throws(() => signal.throwIfAborted(), LeaseLostError) === undefined,
  ];
  const tickets = await Promise.all(
    checks.map((_, index) => broker.lock(`blocked/${index}`, { leaseMs: 3000 })),
  );
  const signals = tickets.map((ticket) => ticket.signal);
  const unchecked = broker.withLock("blocked/block", { leaseMs: 3000 }, () => {
    blockEventLoop(3050);
    assert.deepEqual(
      checks.map((check, index) => check(tickets[index] as Ticket, signals[index] as AbortSignal)),
      checks.map(() => true),
    );
  });
  await assert.rejects(unchecked, { kind: "lease_lost", message: /event loop was blocked/ });
});

test("a request that is written late keeps its whole lease", async () => {
  const locking = broker.lock("late", { leaseMs: 3000 });
  blockEventLoop(3050);
  assert.ok(await (await locking).release());
});

test("the ticket's signal stops Node's own calls", async () => {
  const sleeping = broker.withLock("signal", { leaseMs: 2000, autoExtend: false }, ({ signal }) =>
    setTimeout(60_000, 0, { signal }),
  );
  await assert.rejects(sleeping, (error: Error) => error.cause instanceof LeaseLostError);
});

test("an aborted wait rejects with the signal's reason and leaves the queue", async () => {
  await using holder = await broker.lock("abort", { note: "first" });
  const controller = new AbortController();
  const { signal } = controller;
  const states = broker.watch("abort", { signal });
  await states.next();
  const waits = [
    states.next(),
    ...Array.from({ length: 50 }, () => broker.lock("abort", { waitMs: Infinity, signal })),
  ];
  await untilWaiting("abort", 50);
  controller.abort("enough");
  const later = [
    broker.lock("other", { signal }),
    broker.inspect("abort", { signal }),
    broker.waitReady({ signal }),
    holder.extend({ signal }),
  ];
  for (const result of await Promise.allSettled([...waits, ...later])) {
    assert.deepEqual(result, { status: "rejected", reason: "enough" });
  }
  await untilWaiting("abort", 0);
  await assert.rejects(broker.lock("abort", { waitMs: 0 }), LockTimeoutError);
});

test("a caller with more than 32 tickets still passes the waiter that waits for it", async () => {
  const inside = await Promise.all(Array.from({ length: 40 }, (_, index) => broker.lock(`outer/${index}`)));
  const waiter = broker.withLock(["outer/0", "inner"], () => {});
  await untilWaiting("inner", 1);
  await broker.withLock("inner", { inside: inside.toReversed() }, () => {});
  await Promise.all([waiter, ...inside.map((ticket) => ticket.release())]);
});

test("a detached ticket outlives its block", async () => {
  const token = await broker.withLock("detached", (ticket) => {
    ticket.detach();
    return ticket.token;
  });
  assert.ok(await (await broker.adopt("detached", token)).release());
});

test("a leader campaigns again after a loss, and resigns when it is told to stop", async () => {
  const stop = new AbortController();
  const reasons: unknown[] = [];
  await broker.lead("election", { signal: stop.signal, leaseMs: 3000 }, async (ticket, signal) => {
    const ended = once(signal, "abort");
    if (reasons.length === 0) await steal(ticket);
    else stop.abort("shutdown");
    await ended;
    reasons.push(signal.reason.kind ?? signal.reason);
    signal.throwIfAborted();
  });
  assert.deepEqual(reasons, ["lease_lost", "shutdown"]);
  await assert.rejects(
    broker.lead("election", {}, () => Promise.reject(new Error("bug"))),
    /bug/,
  );
  assert.equal(await holders("election"), 0);
});

test("a plain close lets a leader that stops at once release its key", async () => {
  const closing = await TicketBroker.fromConfig();
  const campaign = closing.lead("resign", { leaseMs: 250_000 }, async (_, signal) => {
    await Promise.all([once(signal, "abort"), void closing.close()]);
  });
  await assert.rejects(campaign, { kind: "closed" });
  assert.equal(await holders("resign"), 0);
});

test("the release that ends a drain is still delivered, and a detached ticket does not delay it", async () => {
  const draining = await TicketBroker.fromConfig();
  const ticket = await draining.lock("drain", { confirmRelease: false });
  const detached = await draining.lock("drain/detached");
  const drained = draining.drain(Infinity);
  detached.detach();
  await assert.rejects(draining.adopt(detached.key, detached.token), { kind: "closed" });
  await ticket.release({ signal: ticket.signal });
  assert.deepEqual([await drained, await holders("drain"), await holders("drain/detached")], [true, 0, 1]);
});

test("key states and the errors that carry them can be written as JSON", async () => {
  await using ticket = await broker.lock("json");
  const state = await broker.inspect("json");
  const error = new LockTimeoutError("held", state);
  const copy = JSON.parse(JSON.stringify({ error, holders: state.holders }));
  assert.deepEqual(
    [copy.error.state.version, copy.holders[0].token],
    [String(state.version), String(ticket.token)],
  );
  assert.deepEqual(structuredClone(state), state);
});

test("no finished call leaves a listener on its signal", async () => {
  const { signal } = new AbortController();
  await broker.waitReady({ signal });
  await broker.withLock("listeners", { signal }, async (ticket) => {
    await ticket.extend({ signal });
    await assert.rejects(broker.lock("listeners", { signal, waitMs: 1 }), LockTimeoutError);
    for await (const _ of broker.watch("listeners", { signal })) break;
    await (await broker.adopt("listeners", ticket.token, { signal })).release({ signal });
    ticket.detach();
  });
  await broker.lead("listeners", { signal }, () => {});
  assert.deepEqual(getEventListeners(signal, "abort"), []);
});

test("the broker keeps neither the async context nor the signal of a finished call", async () => {
  const program = `import { AsyncLocalStorage } from "node:async_hooks";
    import { setTimeout } from "node:timers/promises";
    const storage = new AsyncLocalStorage();
    const references = [];
    const watched = (object) => (references.push(new WeakRef(object)), object);
    await storage.run(watched({}), async () => {
      globalThis.lazy = await TicketBroker.fromConfig();
      await lazy.withLock("context", () => {});
    });
    globalThis.ticket = await lazy.withLock("context", { signal: watched(AbortSignal.any([])) }, (ticket) => ticket);
    for (let round = 0; round < 100 && references.some((each) => each.deref()); round++) { await setTimeout(20); gc(); }
    console.log(references.filter((each) => each.deref()).length, "kept");`;
  assert.equal(await runProgram(program, "--expose-gc"), "0 kept");
});

test("events and log lines have the async context and the time of their call", async () => {
  const storage = new AsyncLocalStorage<string>();
  const seen: [DetailedEvent, string | undefined][] = [];
  const warned: (string | undefined)[] = [];
  await using observed = await TicketBroker.fromConfig({
    onEvent: (event) => seen.push([event, storage.getStore()]),
    logger: { info() {}, warn: () => warned.push(storage.getStore()) },
  });
  const keys = ["context/a", "context/b"];
  const calls = keys.map((key) => storage.run(key, () => observed.withLock(key, steal).catch(() => {})));
  const askedBy = Date.now();
  blockEventLoop(50);
  await Promise.all(calls);
  while (warned.length < 2) await setImmediate();
  assert.deepEqual(warned.sort(), keys);
  for (const [{ kind, key, time }, context] of seen) {
    assert.equal(context, key || undefined, kind);
    if (kind === "asked") assert.ok(time <= askedBy);
  }
  assert.equal(seen.filter(([event]) => event.endsHold).length, 2);
});

test("the hook sees each step of a pair", async () => {
  const events: BrokerEvent[] = [];
  await using observed = await TicketBroker.fromConfig({ onEvent: (event) => events.push(event) });
  await observed.withLock("events", async (ticket) => {
    await ticket.extend();
    await observed.tryLock("events");
  });
  while (!events.some(({ kind }) => kind === "ended")) await setImmediate();
  assert.deepEqual(
    events.filter(({ key }) => key === "events").map(({ kind, detail }) => `${kind} ${detail}`.trim()),
    ["asked", "acquired", "extended extended", "asked", "failed timeout", "ended released"],
  );
});

test("a closed broker reports that it cannot release, also to a caller that does not wait", async () => {
  const closed = await TicketBroker.fromConfig();
  const ticket = await closed.lock("closed");
  await closed.close();
  await assert.rejects(ticket.release({ confirm: false }), { kind: "closed" });
});

test("neither an idle broker nor a forgotten ticket keeps the process alive", async () => {
  assert.equal(await runProgram('await broker.lock("forgotten"); console.log("done")'), "done");
});

test("a first try-lock works although the program blocked its event loop while it started", async () => {
  assert.equal(
    await runProgram(`block(3200); console.log(await (await broker.tryLock("start")).release())`),
    "true",
  );
});

test("a wait keeps the process alive, and so does an unconfirmed release", async () => {
  const holder = await broker.lock("alive");
  const program =
    runProgram(`const ticket = await broker.lock("alive", { waitMs: Infinity, leaseMs: 250_000 });
    console.log(await ticket.release({ confirm: false }))`);
  await untilWaiting("alive", 1);
  await holder.release();
  assert.equal(await program, "true");
  assert.equal(await holders("alive"), 0);
});
