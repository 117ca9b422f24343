// A box office: every replica sells seats, and the elected one keeps the sales report. See ../README.md.

import { once } from "node:events";
import { appendFile } from "node:fs/promises";
import { createServer, type IncomingMessage, type ServerResponse } from "node:http";
import type { AddressInfo } from "node:net";
import { setTimeout } from "node:timers/promises";
import { httpStatus, TicketBroker, TicketError } from "ticketing-client";

const port = Number(process.env.PORT ?? 8080);
const leaseMs = Number(process.env.LEASE_SECONDS ?? 5) * 1000;
const drainMs = Number(process.env.DRAIN_SECONDS ?? 20) * 1000;
const paymentMs = Number(process.env.PAYMENT_MS ?? 200);
const reportFile = process.env.REPORT_FILE ?? "report.txt";

async function sellSeat(broker: TicketBroker, request: IncomingMessage, response: ServerResponse) {
  const name = request.method === "POST" && request.url?.match(/^\/seats\/([^/?]+)$/)?.[1];
  if (!name) return void response.writeHead(404).end();
  const disconnected = new AbortController();
  response.on("close", () => disconnected.abort());
  try {
    const digits = decodeURIComponent(name);
    if (!/^\d{1,9}$/.test(digits)) return void response.writeHead(400).end();
    const seat = Number(digits); // "017" and "17" must lock the same key.
    // In a rush, buyers beyond the limit get a timeout at once, and do not slow the others down.
    const options = { waitMs: 10_000, maxWaiting: 10, leaseMs, signal: disconnected.signal };
    await broker.withLock(`seat/${seat}`, options, async ({ token, signal }) => {
      console.log(`selling seat ${seat} with token ${token}`);
      // The broker extends the lease, and aborts the signal if that fails.
      // This stands for the sale. A real one stores its fencing token before it reads the seat, and writes only while
      // that token is still the highest, as fencedTransaction does. A payment needs an idempotency key instead.
      await setTimeout(paymentMs, undefined, { signal });
      console.log(`sold seat ${seat}`);
      response.end(String(token)); // A completed sale stands, even if the release fails.
    });
  } catch (error) {
    if (response.writableEnded || error === disconnected.signal.reason) return;
    response.writeHead(error instanceof URIError ? 400 : httpStatus(error)).end();
    if (response.statusCode === 500) console.error(error);
  }
}

async function keepReport(broker: TicketBroker) {
  try {
    await broker.lead("report", { leaseMs }, async (ticket, signal) => {
      console.log(`leading with token ${ticket.token}`);
      if (!signal.aborted) await once(signal, "abort"); // Do the leader's work until here.
      // A drain keeps the key held until this function ends. The save must not use the aborted signal.
      if (!ticket.lost) await saveReport(ticket.token);
      console.log("stopped leading");
    });
  } catch (error) {
    const cleanStop = error instanceof TicketError && error.kind === "closed" && !error.cause;
    if (!cleanStop) throw error;
  }
}

/**
 * Stands for an upload. A real store records the election's fencing token before the leader reads, and accepts a write
 * only while that token is still the highest.
 */
async function saveReport(token: bigint) {
  await setTimeout(1000);
  await appendFile(reportFile, `report by token ${token}\n`);
}

function fail(error: unknown) {
  console.error(String(error));
  process.exitCode = 1;
}

async function main() {
  // With `once` instead of `on`, a second signal would kill the process in the middle of a sale.
  const signalled = new Promise((resolve) => process.on("SIGTERM", resolve).on("SIGINT", resolve));
  await using broker = await TicketBroker.fromConfig({ logger: { info() {}, warn: console.warn } });

  const requests = new Set<Promise<unknown>>();
  const server = createServer((request, response) => {
    const answered = Promise.all([once(response, "close"), sellSeat(broker, request, response)]);
    requests.add(answered);
    answered.catch(console.error).finally(() => requests.delete(answered));
  });
  await once(server.listen(port, "127.0.0.1"), "listening");
  console.log(`listening on 127.0.0.1:${(server.address() as AddressInfo).port}`);

  const election = keepReport(broker).catch(fail);
  await Promise.race([signalled, election]);

  server.close();
  // The drain ends the requests that wait for a seat, and keeps extending the locks of the others.
  if (!(await broker.drain(drainMs))) {
    fail("Work outlasted the drain and was stopped. Raise DRAIN_SECONDS.");
    process.exit(); // The leases are no longer extended, so the work must not go on.
  }
  // The locks are released, but the last responses may still be unsent.
  await Promise.allSettled([election, ...requests]);
  server.closeAllConnections(); // Keep-alive connections would delay the exit.
  console.log("stopped");
}

await main().catch(fail);
