// A leader limits its last save with its own controller. A save that hangs during a deploy is reported.
import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import { TicketBroker } from "ticketing-client";

const broker = await TicketBroker.fromConfig();
const limit = new AbortController();
const store = createServer(() => limit.abort());
await once(store.listen(0, "127.0.0.1"), "listening");
const warnings = [];
process.on("warning", ({ message }) => warnings.push(message));

async function keepBooks(_ticket, stop) {
  setImmediate(() => broker.drain(60_000));
  await once(stop, "abort");
  await fetch(`http://127.0.0.1:${store.address().port}/save`, { signal: limit.signal });
}

const error = await broker.lead("books", {}, keepBooks).catch((error) => error);
assert.match(String(error.cause ?? warnings), /AbortError/);
process.exit();
