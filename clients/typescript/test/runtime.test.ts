import assert from "node:assert/strict";
import { getEventListeners } from "node:events";
import { readdirSync, readFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { setImmediate } from "node:timers/promises";
import fc from "fast-check";
import { Alarm, keepProcessAlive, letProcessExit } from "../src/runtime/alarms.js";
import { elapsedClock, now } from "../src/runtime/clock.js";
import { Telemetry } from "../src/runtime/telemetry.js";
import { onAbort } from "../src/runtime/waiting.js";

test("the clock counts a suspension, and ignores steps of the wall clock", () => {
  const time = { monotonic: 100, wall: 1e12, boot: 5000 };
  const clock = elapsedClock({
    monotonic: () => time.monotonic,
    wall: () => time.wall,
    boot: () => time.boot,
  });
  for (const step of [3_600_000, -7_200_000]) {
    time.wall += step;
    assert.equal(clock(), 100);
  }
  time.wall += 60_000;
  time.boot += 60_000;
  assert.equal(clock(), 60_110);
});

test("a pause of the process before any reading neither adds nor hides suspended time", () => {
  for (let pausedAt = 0; pausedAt < 30; pausedAt++) {
    const time = { running: 100, suspended: 0, stepped: 0 };
    let readings = 0;
    const running = () => {
      if (readings++ === pausedAt) time.running += 500;
      return time.running;
    };
    const clock = elapsedClock({
      monotonic: running,
      wall: () => 1e12 + running() + time.suspended + time.stepped,
      boot: () => 5000 + running() + time.suspended,
    });
    // The first reading may be older than a pause within it.
    const ahead = () => Math.max(clock() - time.running, clock() - time.running);
    time.stepped = 1000;
    assert.equal(ahead(), 0, `paused at reading ${pausedAt}`);
    time.suspended = 60_000;
    assert.equal(ahead(), 60_010, `paused at reading ${pausedAt}`);
  }
});

test("alarms ring once and in order, however they were set and cleared", async () => {
  const steps = fc.array(fc.tuple(fc.nat(30), fc.option(fc.nat(1000))), { maxLength: 200, size: "max" });
  const property = fc.asyncProperty(steps, async (changes) => {
    const past = now() - 2000;
    const rung: number[] = [];
    const alarms = new Map<number, Alarm>();
    const expected = new Map<number, number>();
    for (const [name, offset] of changes) {
      const alarm: Alarm = alarms.get(name) ?? new Alarm(() => rung.push(alarm.at));
      alarms.set(name, alarm);
      if (offset === null) {
        alarm.clear();
        expected.delete(name);
      } else {
        alarm.set(past + offset);
        expected.set(name, past + offset);
      }
    }
    await new Promise((resolve) => new Alarm(resolve).set(now()));
    assert.deepEqual(
      rung,
      [...expected.values()].sort((one, other) => one - other),
    );
  });
  keepProcessAlive();
  await fc.assert(property, { seed: 7, numRuns: 100 }).finally(letProcessExit);
});

test("many waits share one listener on a signal", () => {
  const controller = new AbortController();
  let calls = 0;
  const unsubscribers = Array.from({ length: 100 }, () => onAbort(controller.signal, () => calls++));
  assert.equal(getEventListeners(controller.signal, "abort").length, 1);
  unsubscribers[0]?.();
  controller.abort();
  assert.equal(calls, 99);
});

test("only host.ts uses what fake timers replace", () => {
  const source = join(__dirname, "../../src");
  const files = readdirSync(source, { recursive: true, encoding: "utf8" }).filter((name) =>
    name.endsWith(".ts"),
  );
  const users = files.filter((name) => {
    const text = readFileSync(join(source, name), "utf8");
    const imported = /import \{([^}]*)\} from "[./a-z]*host\.js"/.exec(text)?.[1] ?? "";
    const used = text.match(
      /\b((set|clear)(Timeout|Interval|Immediate)|queueMicrotask|process\.(nextTick|hrtime)|Date|performance)\b/g,
    );
    return used?.some((name) => !imported.includes(name));
  });
  assert.deepEqual(users, [join("runtime", "host.ts")]);
});

test("hooks run later, may fail, and cannot fill the memory", async () => {
  const warnings: string[] = [];
  let events = 0;
  const telemetry = new Telemetry({ info() {}, warn: (line) => warnings.push(line) }, () => {
    if (++events === 1) throw new Error("broken");
    return events === 2 ? Promise.reject(new Error("broken later")) : undefined;
  });
  for (let count = 0; count < 10_005; count++) telemetry.emit("asked", ["k"]);
  assert.equal(events, 0);
  while (warnings.length < 2) await setImmediate();
  assert.equal(events, 10_000);
  assert.match(warnings.join("\n"), /threw: broken\n.*dropped 5 events/);
});
