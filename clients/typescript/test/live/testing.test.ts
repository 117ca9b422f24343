/** The test helper, with the real `ticketing` command. */

import assert from "node:assert/strict";
import { existsSync } from "node:fs";
import { type TestContext, test } from "node:test";
import { setTimeout } from "node:timers/promises";
import type { TicketError } from "../../src/index.js";
import { startTestNode } from "../../src/testing/index.js";
import { runProgram } from "./program.js";

function setVariable(context: TestContext, name: string, value: string): void {
  const old = process.env[name];
  process.env[name] = value;
  context.after(() =>
    old === undefined ? delete process.env[name] : Object.assign(process.env, { [name]: old }),
  );
}

test("a node ignores the connection variables, survives a restart, and leaves nothing", async (context) => {
  setVariable(context, "TICKETING_TOKEN", "of another cluster");
  await using node = await startTestNode();
  const ticket = await node.broker.lock("key");
  assert.equal(await node.expire("key"), ticket.token);
  assert.equal(await ticket.extend(), false);
  await assert.rejects(node.expire("key"), /nobody holds it/);

  await (await node.newBroker()).close();
  await node.stop();
  await assert.rejects(node.broker.tryLock("key"), { unavailable: true });
  await Promise.all([node.stop(), node.start()]);
  assert.ok(await (await node.broker.tryLock("key"))?.release());

  await node.close();
  assert.ok(!node.external && !existsSync(node.config));
});

test("an external node needs no command, and cannot be stopped", async (context) => {
  setVariable(context, "TICKETING_TEST_CONFIG", String(process.env.TICKETING_CONFIG));
  setVariable(context, "PATH", "");
  await using node = await startTestNode();
  assert.ok(node.external);
  const lost = node.broker.withLock("external", () => node.expire("external"));
  await assert.rejects(lost, { kind: "lease_lost" });
  await assert.rejects(node.stop(), /did not start it/);
});

test("a failed start says what to do", async (context) => {
  setVariable(context, "PATH", "");
  await assert.rejects(startTestNode(), /not on PATH. Install the server .* TICKETING_TEST_CONFIG/);
  setVariable(context, "TICKETING_TEST_CONFIG", "missing.toml");
  await assert.rejects(startTestNode(), /cannot reach the node .*missing.toml.*unset the variable/);
});

test("a program that forgets its node exits, and the node is removed", { timeout: 90_000 }, async () => {
  const helper = JSON.stringify(require.resolve("../../src/testing/index.js"));
  const config = await runProgram(
    `import { startTestNode } from ${helper}; console.log((await startTestNode()).config)`,
  );
  assert.match(config, /client\.toml$/);
  while (existsSync(config)) await setTimeout(50);
});

test("a node works if the date was set in the past before the library was loaded", async (context) => {
  setVariable(context, "TICKETING_TEST_CONFIG", String(process.env.TICKETING_CONFIG));
  const program = `import { startTestNode } from ${JSON.stringify(require.resolve("../../src/testing/index.js"))};
    await broker.close();
    console.log(await (await startTestNode()).broker.withLock("past", () => Date.now()))`;
  assert.equal(await runProgram(program, "--import", "data:text/javascript,Date.now = () => 0"), "0");
});

test("a test can create a pool, and pause a key", async () => {
  await using node = await startTestNode();
  const { broker } = node;
  await node.setPool("gpu", 3);
  await using ticket = await broker.semaphore("gpu", { limit: "pool", weight: 2 });
  const state = await broker.inspect("gpu");
  assert.deepEqual([ticket.slots, state.poolLimit], [[0, 1], 3]);
  assert.doesNotMatch(JSON.stringify(state.holders.map(({ limit }) => limit)), /10000/);
  await node.pause("deploy", "incident");
  await assert.rejects(broker.tryLock("deploy"), (error: TicketError) => {
    assert.deepEqual([error.kind, JSON.parse(JSON.stringify(error)).pause.reason], ["busy", "incident"]);
    return true;
  });
  await node.resume("deploy");
  assert.ok(await (await broker.tryLock("deploy"))?.release());
});
