/** The conformance scenarios have the rules that all libraries share. */

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { markerOf } from "../src/core/keys.js";
import { keyOf, type OnceOptions } from "../src/index.js";
import { connect } from "./model-cluster.js";

const HOLD = { holdMs: 200_000 };

test("keys and markers are those of every library", () => {
  const vectors = join(__dirname, "../../../../tests/conformance/vectors/keys.json");
  const { keys, markers } = JSON.parse(readFileSync(vectors, "utf8"));
  assert.ok(keys.length > 0 && markers.length > 0);
  for (const { prefix, name, key, error } of keys) {
    if (error) assert.throws(() => keyOf(prefix, name), { field: "prefix" });
    else assert.equal(keyOf(prefix, name), key);
  }
  for (const { key, marker } of markers) assert.equal(markerOf(key), marker);
  assert.notEqual(keyOf("", "\ud800"), keyOf("", "\ud801"));
  for (const name of [undefined, {}, new Date()])
    assert.throws(() => keyOf("job/", name as string), { field: "name" });
});

test("a run has the work's result, and a call inside it skips", async (context) => {
  const { broker, warnings } = await connect(context);
  const result = await broker.once("job", HOLD, () => broker.once("job", HOLD, () => assert.fail()));
  assert.deepEqual([result, warnings], [{ ran: true, value: { ran: false } }, []]);
});

test("work that outlasts its broker is still a run", async (context) => {
  const { broker } = await connect(context);
  assert.equal((await broker.once("job", HOLD, () => broker.close())).ran, true);
});

test("the job's key is free when a call ends, also after failed work and lost sessions", async (context) => {
  const { broker, cluster } = await connect(context);
  await broker.once("job", HOLD, () => {
    for (const socket of cluster.sockets.keys()) socket.destroy();
  });
  assert.equal(cluster.held.has("job"), false);
  await assert.rejects(broker.once("failing", HOLD, () => assert.fail()));
  assert.equal(cluster.held.has("failing"), false);
});

test("a bad option takes no marker", async (context) => {
  const { broker, cluster } = await connect(context);
  for (const options of [{}, { holdMs: 30 }, { ...HOLD, waitMs: 1 }, { ...HOLD, autoExtendMs: -1 }]) {
    await assert.rejects(
      broker.once("job", options as OnceOptions, () => {}),
      { kind: "invalid_input" },
    );
  }
  assert.equal(cluster.served, "");
});

test("a generator is refused as work, because its body would run after the release", async (context) => {
  const { broker, cluster } = await connect(context);
  for (const work of [function* () {}, async function* () {}]) {
    for (const call of [
      () => broker.once("key", { holdMs: 1000 }, work as () => unknown),
      () => broker.withLock("key", work as () => unknown),
      () => broker.withSemaphore("key", { limit: 2 }, work as () => unknown),
      () => broker.lead("key", {}, work),
    ]) {
      await assert.rejects(call, { field: "work", message: /await using/ });
    }
  }
  assert.equal(cluster.served, "");
});
