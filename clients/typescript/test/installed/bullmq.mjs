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

for (const useWorkerThreads of [false, true]) {
  const processor = new URL("./tasks.mjs", import.meta.url);
  const sandbox = new Worker("sandbox", processor, { ...options, useWorkerThreads });
  for (const [name, expected] of Object.entries({
    lost: { name: "LeaseLostError", kind: "lease_lost", unavailable: false, token: "7" },
    stale: { name: "StaleTokenError", message: /is stale/, mark: "2" },
  })) {
    const failed = once(sandbox, "failed").then(([, error]) => Promise.reject(error));
    const added = new Queue("sandbox", options).add(name, { useWorkerThreads });
    await Promise.all([assert.rejects(failed, expected), added]);
  }
  await sandbox.close();
}
await node.close();
console.log("checked");
process.exit();
