// Sells with `fencedTransaction`. tests/fencing/contract/seller.py describes the commands.

import { EventEmitter, on } from "node:events";
import { createInterface } from "node:readline";
import { fencedTransaction, httpStatus, TicketBroker } from "ticketing-client";
import { open } from "./databases.mjs";

const report = (event, fields) => console.log(JSON.stringify({ event, ...fields }));

/** Prisma and Sequelize keep the server's message in fields of their own. */
function describe(error) {
  const cause = error.cause ?? error.original;
  return `${error.originalMessage ?? error}${cause ? `, caused by ${describe(cause)}` : ""}`;
}

const failHook = () => Promise.reject(new Error("hook failed"));

const SUBSCRIBERS = {
  fail_before_commit: { beforeTransactionCommit: failHook },
  fail_after_commit: { afterTransactionCommit: failHook },
  spoil_before_commit: {
    beforeTransactionCommit: ({ manager }) => manager.query("SELECT * FROM missing").catch(() => {}),
  },
};

const brokers = {};
let broker;
let database;
let outer;
let sale;

async function sell({ keys, limit, weight, shared, idle_ms, lease_ms, hook }) {
  sale = { controller: new AbortController(), steps: new EventEmitter() };
  const steps = on(sale.steps, "step");
  const options = {
    leaseMs: lease_ms ?? 250_000,
    waitMs: 60_000,
    idleTimeoutMs: idle_ms === 0 ? Infinity : idle_ms,
    signal: sale.controller.signal,
    ...(limit ? { limit, weight: weight ?? undefined } : { shared }),
  };
  const work = async (transaction, ticket) => {
    sale.ticket = ticket;
    report("working", { token: String(ticket.token) });
    for await (const [step] of steps) {
      if (step.do === "return") return;
      if (step.do === "fail") throw new Error("sold out");
      if (step.do === "panic") throw "sold out";
      try {
        await (step.sql ? database.execute(transaction, step.sql) : database.end(transaction, step.do));
      } catch (error) {
        if (!step.swallow) throw error;
      }
      report("ran");
    }
  };
  if (hook) database.source.subscribers.push(SUBSCRIBERS[hook]);
  const source = outer?.transaction ?? database.source;
  const failure = await fencedTransaction(broker, limit ? keys[0] : keys, source, options, work).catch(
    (error) => ({ error: describe(error), status: httpStatus(error) }),
  );
  if (hook) database.source.subscribers.pop();
  report("ended", failure);
}

const COMMANDS = {
  async open({ driver, url, config, query_timeout_ms }) {
    await database?.close().catch(() => {});
    broker = brokers[config] ??= await TicketBroker.fromConfig({ path: config });
    database = await open(driver, { connectionString: url, query_timeout: query_timeout_ms });
  },
  async query({ sql }) {
    const result = await database.transaction((transaction) => database.execute(transaction, sql));
    return { value: String(Object.values((result.rows ?? result)[0])[0]) };
  },
  async write({ sql }) {
    await database.write(sql);
  },
  outer_begin: ({ sql }) =>
    new Promise((begun, reject) => {
      const ended = database.transaction(async (transaction) => {
        await database.execute(transaction, sql);
        await new Promise((commit) => {
          outer = { transaction, commit, ended };
          begun();
        });
      });
      ended.catch(reject);
    }),
  async outer_commit() {
    outer.commit();
    await outer.ended;
    outer = undefined;
  },
  interrupt: async () => sale.controller.abort(),
  extend: async () => void (await sale.ticket.extend().catch(() => {})),
};

for await (const line of createInterface({ input: process.stdin })) {
  const command = JSON.parse(line);
  const run = COMMANDS[command.do];
  if (run) report("ok", await run(command).catch((error) => ({ error: describe(error) })));
  else if (command.do === "sell") sell(command);
  else sale.steps.emit("step", command);
}
