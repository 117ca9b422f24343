// Runs the worker of the jobs guide, and a sandboxed processor, on a Redis and a node of their own.

import assert from "node:assert/strict";
import { once } from "node:events";
import { Queue, QueueEvents, Worker } from "bullmq";
import { startTestNode } from "ticketing-client/testing";
import { syncs } from "./tasks.mjs";

const options = { connection: { url: process.env.REDIS_URL } };
const node = await startTestNode();
process.env.TICKETING_CONFIG = node.config;
await import("./worker.mjs");
const queue = new Queue("sync", options);
const events = new QueueEvents("sync", { ...options, lastEventId: "0" });
const sync = async (account) => (await queue.add("sync", { account })).waitUntilFinished(events, 120_000);
const runsOf = (...accounts) => accounts.flatMap((account) => [`begin ${account}`, `end ${account}`]);

// Each job has one attempt. The first lasts until BullMQ has delayed the second.
const delayed = once(events, "delayed");
syncs.during = () => delayed;
await Promise.all([sync("Acme Ltd"), sync("Acme Ltd")]);
assert.deepEqual(syncs.log.splice(0), runsOf("Acme Ltd", "Acme Ltd"));

// A job that ends in an outage is finished, and one that starts in it waits for the node.
syncs.during = () => node.stop();
await sync("before");
syncs.during = () => {};
await Promise.all([once(events, "delayed").then(() => node.start()), sync("during")]);
assert.deepEqual(syncs.log, runsOf("before", "during"));

const sandbox = new Worker("sandbox", new URL("./tasks.mjs", import.meta.url), options);
for (const [name, expected] of Object.entries({
  lost: { name: "LeaseLostError", kind: "lease_lost", unavailable: false },
  stale: { name: "StaleTokenError", message: /is stale/ },
})) {
  const failed = once(sandbox, "failed").then(([, error]) => Promise.reject(error));
  await Promise.all([assert.rejects(failed, expected), new Queue("sandbox", options).add(name, {})]);
}
await Promise.all([sandbox.close(), node.close()]);
console.log("checked");
process.exit();
