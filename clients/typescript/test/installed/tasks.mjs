// The application's work in the samples of the jobs guide.

import { StaleTokenError } from "ticketing-client";
import { fakeTicket } from "ticketing-client/testing";

export function backUp(signal) {
  signal.throwIfAborted();
  console.log("copying");
}

export const syncs = { log: [], during: () => {} };

export async function syncAccount(account, ticket) {
  syncs.log.push(`begin ${account}`);
  await syncs.during(ticket);
  syncs.log.push(`end ${account}`);
}

/** A sandboxed processor. */
export default async function fail({ name, data }) {
  const ticket = fakeTicket("report", { token: 7n });
  ticket.lose();
  const error = name === "lost" ? ticket.signal.reason : new StaleTokenError("report", 1n, 2n);
  throw data.useWorkerThreads ? error.toJSON() : error; // The guide gives this advice.
}
