// Sells with `fencedTransaction`. tests/support/fenced_sales.py describes the commands.

import { EventEmitter, once } from "node:events";
import { createInterface } from "node:readline";
import pg from "pg";
import { fencedTransaction, httpStatus, TicketBroker } from "ticketing-client";

const query = (transaction, sql) => transaction.query(sql);

async function inOwnTransaction(client, run) {
  await client.query("BEGIN");
  await run(client);
  await client.query("COMMIT");
}

/** Each returns the database, a function that runs a statement, and one that opens a transaction of the program's own. */
const DRIVERS = {
  async pool() {
    const pool = new pg.Pool({ max: 1 }); // A connection that is not given back stops the next sale.
    const nest = async (run) => {
      const client = await pool.connect();
      await inOwnTransaction(client, run).finally(() => client.release());
    };
    return [pool, query, nest];
  },
  async client() {
    const client = new pg.Client();
    await client.connect();
    return [client, query, (run) => inOwnTransaction(client, run)];
  },
  async knex() {
    const db = (await import("knex")).default({ client: "pg", connection: {}, log: { warn() {} } });
    return [db, (transaction, sql) => transaction.raw(sql)];
  },
  async drizzle() {
    const db = (await import("drizzle-orm/node-postgres")).drizzle(new pg.Pool());
    return [db, (transaction, sql) => transaction.execute(sql)];
  },
  async typeorm() {
    const { DataSource } = await import("typeorm");
    return [await new DataSource({ type: "postgres" }).initialize(), query];
  },
  async "typeorm-subscriber"() {
    const [source] = await DRIVERS.typeorm();
    source.subscribers.push({ afterTransactionCommit: () => Promise.reject(new Error("no mail")) });
    process.on("warning", ({ name, message }) => name === "TicketingWarning" && console.log(message));
    return [source, query];
  },
};

const [database, execute, nest = (run) => database.transaction(run)] = await DRIVERS[process.argv[2]]();
const broker = await TicketBroker.fromConfig();
const steps = new EventEmitter();
let controller;
let ticket;

function sell(source, { keys, limit, idle_ms }, locker = broker) {
  controller = new AbortController();
  const options = {
    leaseMs: 250_000,
    waitMs: 60_000,
    idleTimeoutMs: idle_ms,
    signal: controller.signal,
    ...(limit && { limit }),
  };
  return fencedTransaction(locker, limit ? keys[0] : keys, source, options, async (transaction, granted) => {
    ticket = granted;
    await execute(transaction, `INSERT INTO sales VALUES (${ticket.token})`);
    console.log(`working ${ticket.token}`);
    for (;;) {
      const [step] = await once(steps, "step");
      if (step.do === "return") return "committed";
      if (step.do !== "sql") throw new Error("sold out");
      await execute(transaction, step.sql).catch(() => {});
      console.log("ok");
    }
  }).catch((error) => `${httpStatus(error)} ${JSON.stringify(`${error.message} ${error.cause ?? ""}`)}`);
}

for await (const line of createInterface({ input: process.stdin })) {
  const command = JSON.parse(line);
  if (command.do === "sell") {
    sell(database, command).then(console.log);
  } else if (command.do === "nest") {
    let result;
    await nest(async (transaction) => {
      result = await sell(transaction, command);
      await execute(transaction, "INSERT INTO sales VALUES (0)");
    });
    console.log(result);
  } else if (command.do === "intrude") {
    const lock = async (...parameters) => {
      await execute(database, "BEGIN; INSERT INTO sales VALUES (0)");
      return broker.lock(...parameters);
    };
    const result = await sell(database, command, { lock });
    await execute(database, "COMMIT");
    console.log(result);
  } else if (command.do === "cancel") {
    controller.abort(new Error("cancelled"));
    console.log("ok");
  } else if (command.do === "extend") {
    await ticket.extend();
    console.log("ok");
  } else {
    steps.emit("step", command);
  }
}
