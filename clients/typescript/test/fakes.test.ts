/** What an application's unit tests use instead of a cluster. */

import assert from "node:assert/strict";
import { test } from "node:test";
import { markKeys } from "../src/fencing/marks.js";
import { LeaseLostError, LockTimeoutError, StaleTokenError, Ticket, TicketError } from "../src/index.js";
import { fakeTicket } from "../src/testing/index.js";

test("a fake ticket is held until its release begins", async () => {
  const ticket = fakeTicket(["a", "b"]);
  assert.ok(ticket instanceof Ticket && ticket.held && (await ticket.extend()));
  assert.ok(fakeTicket("a").token > ticket.token);
  const releasing = ticket.release();
  assert.deepEqual([ticket.held, ticket.remainingMs], [false, 0]);
  assert.ok(await releasing);
  ticket.lose();
  assert.ok(!ticket.lost && !ticket.signal.aborted);
});

test("a lost fake ticket aborts its signal and fails its block", async () => {
  const ticket = fakeTicket("a", { token: 7n, slot: 1 });
  const { signal } = ticket;
  ticket.lose();
  assert.deepEqual([ticket.held, signal.reason.token, await ticket.extend()], [false, 7n, false]);
  await assert.rejects(ticket[Symbol.asyncDispose](), LeaseLostError);
});

test("each slot of a ticket has its mark, also after a trip through JSON", () => {
  const ticket = fakeTicket("gpu", { slots: [10, 2, 5] });
  assert.deepEqual([ticket.slot, ticket.slots], [2, [2, 5, 10]]);
  const copy = { ...JSON.parse(JSON.stringify(ticket)), token: ticket.token };
  assert.deepEqual(markKeys(copy), ["gpu 10", "gpu 2", "gpu 5"]);
  assert.deepEqual([fakeTicket("gpu", { slot: 3 }).slots, fakeTicket("gpu").slots], [[3], []]);
  for (const slots of [undefined, [], [5, 10], "2,5,10", [2, -1], [2, "5"]])
    assert.throws(() => markKeys({ ...copy, slots }), { field: "slots" });
});

test("errors can be constructed, and keep their fields and message in JSON", () => {
  const token = 2n ** 62n - 1n;
  const cases: [Error, object][] = [
    [new TicketError("not_connected", "down"), { kind: "not_connected", unavailable: true }],
    [new LockTimeoutError("held"), { kind: "timeout", unavailable: false }],
    [new LockTimeoutError("down", undefined, { unavailable: true }), { kind: "timeout", unavailable: true }],
    [
      new LeaseLostError("a", token),
      { kind: "lease_lost", unavailable: false, key: "a", token: String(token) },
    ],
    [new StaleTokenError("a", 1n, token), { key: "a", token: "1", mark: String(token) }],
  ];
  for (const [error, fields] of cases) {
    assert.deepEqual(JSON.parse(JSON.stringify(error)), {
      name: error.name,
      message: error.message,
      ...fields,
    });
  }
});
