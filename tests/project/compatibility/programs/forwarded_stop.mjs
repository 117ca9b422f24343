// A leader passes its stop on to a long poll through its own controller. A deploy is no failure.
import assert from "node:assert/strict";
import { createServer } from "node:http";
import { TicketBroker } from "ticketing-client";

const broker = await TicketBroker.fromConfig();
const feed = createServer(() => broker.drain(60_000));
await new Promise((listening) => feed.listen(0, "127.0.0.1", listening));

function poll(_ticket, stop) {
  const controller = new AbortController();
  stop.onabort = () => controller.abort();
  return fetch(`http://127.0.0.1:${feed.address().port}/changes`, { signal: controller.signal });
}

const error = await broker.lead("feed", {}, poll).catch((error) => error);
assert.deepEqual([error.kind, error.cause], ["closed", undefined]);
feed.close().closeAllConnections();
