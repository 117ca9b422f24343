// A benchmark worker for the TypeScript library and its rival. benchmarks/README.md defines the protocol.

import { readFileSync } from "node:fs";
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";

const { client, addrs, token, ca_file: caFile, keys, lease_ms: leaseMs } = JSON.parse(process.argv[2]);

let broker;

/** Each entry connects, and returns a function that acquires a key and resolves to something with `release()`. */
const clients = {
  async ticketing() {
    const { TicketBroker } = await import("../../../clients/typescript/dist/index.js");
    broker = new TicketBroker({ addrs, token, tls: { caFile } });
    return (key, waitMs = Infinity, maxWaiting = undefined) =>
      broker.lock(key, { waitMs, leaseMs, maxWaiting });
  },
  async "redis-semaphore"() {
    const { Mutex } = await import("redis-semaphore");
    const { Redis } = await import("ioredis");
    const redis = new Redis(`redis://${addrs[0]}`, { tls: { ca: readFileSync(caFile) } });
    return async (key) => {
      const mutex = new Mutex(redis, key, { acquireTimeout: Infinity, lockTimeout: leaseMs });
      await mutex.acquire();
      return mutex;
    };
  },
};

const NOTHING_TO_RELEASE = { release() {} };
const held = [];

/** Returns a caller, which is a function that acquires. One that holds its lock makes a call instead. */
async function newCaller(keys, { call, shared, limit, weight, pool }) {
  const key = keys.length > 1 ? keys : keys[0];
  const lock = limit
    ? () => broker.semaphore(key, { leaseMs, limit: pool ? "pool" : limit, weight })
    : () => broker.lock(key, { leaseMs, shared });
  if (!call) return lock;
  const ticket = await lock();
  held.push(ticket);
  return async () => {
    if (call === "inspect") await broker.inspect(key);
    else if (!(await ticket.extend())) throw new Error(`the lock on ${key} was lost`);
    return NOTHING_TO_RELEASE;
  };
}

async function repeatPairs(callers, { seconds = Infinity, pairs = Infinity }) {
  const began = performance.now();
  const end = began + seconds * 1000;
  const waits = [];
  let started = 0;
  let finished = 0;
  async function repeat(acquire) {
    for (let asked = performance.now(); asked < end && started++ < pairs;) {
      const lock = await acquire();
      waits.push(performance.now() - asked);
      await lock.release();
      asked = performance.now();
      if (asked < end) finished++;
    }
  }
  await Promise.all(callers.map(repeat));
  return {
    pairs: finished,
    seconds: Math.min(seconds, (performance.now() - began) / 1000),
    p99_us: Float64Array.from(waits).sort()[Math.ceil(0.99 * waits.length) - 1] * 1000,
  };
}

/** Starts buyers on schedule, and counts their outcomes. */
async function rush(
  acquire,
  { rate, seconds, prefix, seats, wait_ms: waitMs, hold_ms: holdMs, max_waiting: maxWaiting },
) {
  const began = performance.now();
  const elapsed = () => (performance.now() - began) / 1000;
  const counts = { sales: 0 };
  async function buy() {
    let outcome = "served";
    try {
      const lock = await acquire(prefix + Math.floor(Math.random() * seats), waitMs, maxWaiting || undefined);
      await sleep(holdMs);
      await lock.release();
      if (elapsed() < seconds) counts.sales++;
    } catch (error) {
      outcome = error.unavailable ? "unavailable" : error.kind;
    }
    counts[outcome] = (counts[outcome] ?? 0) + 1;
  }
  const buyers = [];
  for (let now = 0; now < seconds; now = elapsed()) {
    while (buyers.length < now * rate) buyers.push(buy());
    await sleep(1);
  }
  await Promise.all(buyers);
  return counts;
}

async function liveHeap() {
  // Buffers are freed after the collection that finds them dead, so a second one follows.
  gc();
  await new Promise(setImmediate);
  gc();
  const { heapUsed, external } = process.memoryUsage();
  return heapUsed + external;
}

const acquire = await clients[client]();
await (await acquire(keys[0])).release();
let callers = keys.map((key) => () => acquire(key));
console.log("ready");
for await (const line of createInterface({ input: process.stdin })) {
  const command = JSON.parse(line);
  if (command.rate) {
    console.log(JSON.stringify(await rush(acquire, command)));
    continue;
  }
  if (command.callers) {
    await Promise.all(held.splice(0).map((ticket) => ticket.release()));
    callers = await Promise.all(command.callers.map((keys) => newCaller(keys, command)));
    console.log("ready");
    continue;
  }
  const result = await repeatPairs(callers, command);
  console.log(JSON.stringify({ ...result, heap_bytes: command.pairs ? await liveHeap() : 0 }));
}
process.exit();
