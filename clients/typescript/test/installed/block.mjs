// What the shared contract cannot stage, because it is peculiar to pg or to one ORM.

import assert from "node:assert/strict";
import { once } from "node:events";
import { Socket } from "node:net";
import { after, test } from "node:test";
import { setImmediate, setTimeout as sleep } from "node:timers/promises";
import { PGlite } from "@electric-sql/pglite";
import { drizzle } from "drizzle-orm/node-postgres";
import { drizzle as drizzlePGlite } from "drizzle-orm/pglite";
import { drizzle as drizzlePostgresJs } from "drizzle-orm/postgres-js";
import pg from "pg";
import postgres3 from "postgres3";
import { advanceMarks, fencedTransaction, marksSchema } from "ticketing-client";
import { fakeTicket } from "ticketing-client/testing";
import { open } from "./databases.mjs";

const SELL = "INSERT INTO sales VALUES (1)";
const broker = { lock: async (keys) => fakeTicket(keys) };
const observer = new pg.Client();
await observer.connect();
await observer.query(`${marksSchema()}; CREATE TABLE sales (seat int);
  CREATE FUNCTION hang() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
    PERFORM pg_sleep(600);
  EXCEPTION WHEN query_canceled THEN
    IF NEW.seat = 2 THEN RAISE; END IF;
    RETURN NULL;
  END $$;
  CREATE CONSTRAINT TRIGGER hang AFTER INSERT ON sales INITIALLY DEFERRED
    FOR EACH ROW WHEN (NEW.seat > 1) EXECUTE FUNCTION hang()`);
after(() => observer.end());

/** Plays a case, lets the next buyer use the connection, and then counts the sales. */
function check(name, drivers, sold, play, settings = {}) {
  for (const driver of drivers) {
    test(`${name}: ${driver}`, async (context) => {
      await observer.query("DELETE FROM sales");
      const database = await open(driver, { connectionString: process.env.DATABASE_URL, ...settings });
      context.after(database.close);
      const sell = (then = () => {}, source = database.source) =>
        fencedTransaction(broker, "seat", source, async (tx, ticket) => {
          await database.execute(tx, SELL);
          await then(tx, ticket);
        });
      await play(sell, database, context);
      await fencedTransaction(broker, "seat", database.source, () => {});
      assert.equal((await observer.query("TABLE sales")).rowCount, sold);
    });
  }
}

const GUARDED = ["pool", "knex", "drizzle", "typeorm"];
const HOOKS = ["prisma", "sequelize", "kysely"];
const OTHER_DRIVERS = ["drizzleOnPostgresJs", "drizzleOnOtherClients"];
const LATE = /statement after its end|already complete|already released/;
const LIMIT = { query_timeout: 1200 };
const naming = (pattern) => (error) => pattern.test(`${error} ${error.cause}`);
const wrapped = (orm, members) => ({ ...members, transaction: (run) => orm.transaction(run) });
const backend = async (sql) => (await sql.raw("SELECT pg_backend_pid() AS pid")).rows[0].pid;
const soldOut = () => Promise.reject(new Error("sold out"));

check("a fake ticket is released, or lost", ["pool"], 1, async (sell) => {
  const tickets = [];
  await sell((_, ticket) => tickets.push(ticket));
  assert.equal(tickets[0].held, false);
  await assert.rejects(
    sell((_, ticket) => ticket.lose()),
    { kind: "lease_lost" },
  );
});

check("a commit in a script is refused", GUARDED, 0, (sell, { execute }) =>
  assert.rejects(
    sell((tx) => execute(tx, `BEGIN; ${SELL}; COMMIT`)),
    naming(/commit was refused/),
  ),
);

check("a commit behind the guard's back is admitted", ["client"], 1, (sell, { source }) =>
  assert.rejects(sell(source.query.bind(source, "COMMIT", [], undefined)), /writes are committed/),
);

check(
  "a commit behind the guard's back is admitted by work that fails",
  ["client"],
  1,
  (sell, { source }) => {
    const commit = source.query.bind(source, "COMMIT", [], undefined);
    return assert.rejects(
      sell(() => commit().then(soldOut)),
      naming(/writes are committed.*sold out/),
    );
  },
);

check("a commit behind a hook is refused", HOOKS, 0, (sell) =>
  assert.rejects(
    sell(({ query }) => query("COMMIT")),
    naming(/cannot commit inside/),
  ),
);

check("a write after a rollback behind a hook is admitted", HOOKS, 2, async (sell) => {
  for (const ending of [() => {}, soldOut]) {
    const work = ({ query }) =>
      query("ROLLBACK")
        .then(() => query(SELL))
        .then(ending);
    await assert.rejects(sell(work), /later ones are stored without fencing/);
  }
});

check("a script cannot write after its rollback", GUARDED, 0, (sell, { execute }) =>
  assert.rejects(
    sell((tx) => execute(tx, `ROLLBACK; ${SELL}`)),
    naming(/commit was refused/),
  ),
);

check(
  "a write after the block is refused",
  [...GUARDED, ...HOOKS, ...OTHER_DRIVERS],
  1,
  async (sell, { execute }) => {
    const kept = [];
    await sell((tx) => kept.push(tx));
    await assert.rejects(
      sell((tx) => kept.push(tx) && soldOut()),
      /sold out/,
    );
    for (const tx of kept) await assert.rejects(async () => execute(tx, SELL), naming(LATE));
  },
);

check("a late write in a savepoint is refused", OTHER_DRIVERS, 1, async (sell, { execute }) => {
  const kept = [];
  await sell((tx) => tx.transaction(async (inner) => kept.push(tx, inner)));
  const [outer, inner] = kept;
  await assert.rejects(async () => execute(inner, SELL), naming(/statement after its end/));
  await assert.rejects(outer.transaction(assert.fail), naming(/statement after its end/));
});

check("a commit on another driver is refused", OTHER_DRIVERS, 0, (sell, { execute }) =>
  assert.rejects(
    sell((tx) => execute(tx, "COMMIT")),
    ({ cause }) => naming(/cannot commit inside/)(cause),
  ),
);

check("a holder cannot write after its connection has ended", OTHER_DRIVERS, 0, (sell, { execute, write }) =>
  assert.rejects(
    sell(async (tx) => {
      await observer.query(
        "SELECT pg_terminate_backend(pid, 60000) FROM pg_stat_activity WHERE state = 'idle in transaction'",
      );
      await execute(tx, SELL).catch(() => {});
      // A pool's other users make it connect again.
      await Promise.race([write("SELECT 1").catch(() => {}), sleep(500)]);
      await execute(tx, SELL);
    }),
  ),
);

test("Drizzle sells on PGlite", async (context) => {
  const db = drizzlePGlite(new PGlite());
  context.after(() => db.$client.close());
  await db.$client.exec(`${marksSchema()}; CREATE TABLE sales (seat int)`);
  const sell = (then) => fencedTransaction(broker, "seat", db, (tx) => tx.execute(SELL).then(then));
  await sell();
  await assert.rejects(sell(soldOut), /sold out/);
  assert.equal((await db.execute("TABLE sales")).rows.length, 1);
});

test("postgres.js 3 is refused wherever it shows", async (context) => {
  const sql = postgres3({ max: 1 });
  context.after(() => sql.end());
  const db = drizzlePostgresJs(sql);
  const hook = (begin) => ({ transaction: (run) => begin((tx) => run({ tx, query: assert.fail })) });
  await assert.rejects(fencedTransaction({ lock: assert.fail }, "seat", db, assert.fail), /postgres@4/);
  for (const source of [wrapped(db), hook(sql.begin), hook((run) => db.transaction(run))]) {
    await assert.rejects(fencedTransaction(broker, "seat", source, assert.fail), /postgres@4/);
  }
  await assert.rejects(
    db.transaction((tx) => advanceMarks(tx, fakeTicket("seat"))),
    /postgres@4/,
  );
});

test("Drizzle on a driver that sends its statements in another way is refused", async () => {
  const transaction = (run) =>
    run({ session: { client: { send() {} } }, nestedIndex: 0, execute: assert.fail });
  await assert.rejects(fencedTransaction(broker, "seat", { transaction }, assert.fail), /cannot watch/);
});

test("a block scans no marks in a table with the database's collation", async (context) => {
  const client = new pg.Client();
  await client.connect();
  context.after(() => client.end());
  await observer.query(`CREATE TABLE from_an_orm (key text PRIMARY KEY, token bigint NOT NULL);
    INSERT INTO from_an_orm SELECT 'order/' || n, 1 FROM generate_series(1, 20000) n; ANALYZE from_an_orm`);
  for (const shared of [true, false]) {
    const granting = { lock: async (key) => fakeTicket(key, { shared }) };
    const { rows } = await fencedTransaction(granting, "seat", client, { table: "from_an_orm" }, (tx) =>
      tx.query("SELECT seq_tup_read FROM pg_stat_xact_user_tables WHERE relname = 'from_an_orm'"),
    );
    assert.deepEqual(rows, [{ seq_tup_read: "0" }]);
  }
});

check("a write cannot queue behind the commit", GUARDED, 1, async (sell, { execute }, context) => {
  const { query } = pg.Client.prototype;
  let lent;
  let late;
  context.mock.method(pg.Client.prototype, "query", function (sql, ...rest) {
    const result = query.call(this, sql, ...rest);
    if (/^commit/i.test(sql)) late ??= assert.rejects(async () => execute(lent, SELL), naming(LATE));
    return result;
  });
  await sell((tx) => {
    lent = tx;
  });
  assert.ok(late);
  await late;
});

check("a late callback or bound method is refused", ["pool"], 1, async (sell) => {
  let query;
  await sell((client) => {
    query = client.query.bind(client);
  });
  await assert.rejects(query(SELL), LATE);
  assert.match(String(await new Promise((resolve) => query(SELL, resolve))), LATE);
});

check(
  "the next buyer cannot commit a sale that a hook failed to roll back",
  ["pool"],
  0,
  async (sell, { source }) => {
    const client = await source.connect();
    const transaction = async (run) => {
      await client.query("BEGIN");
      await run({ query: (sql) => client.query(sql) });
    };
    await assert.rejects(sell(soldOut, { transaction }), /sold out/);
    await assert.rejects(client.query("COMMIT"), /cannot commit inside/);
    client.release();
  },
);

check("an own transaction has an idle limit, unless it declines", ["knex"], 0, async (_, { transaction }) => {
  for (const [idleTimeoutMs, limit] of [
    [undefined, "30s"],
    [Infinity, "0"],
    [61_000, "61s"],
  ]) {
    await transaction(async (trx) => {
      await advanceMarks(trx, fakeTicket("seat"), { idleTimeoutMs });
      assert.deepEqual(Object.values((await trx.raw("SHOW idle_in_transaction_session_timeout")).rows[0]), [
        limit,
      ]);
    });
  }
});

check("work that rolls back and throws keeps its error", GUARDED, 0, (sell, { end }) =>
  assert.rejects(
    sell((tx) => end(tx, "rollback").then(soldOut)),
    /sold out/,
  ),
);

check("a failed cart's other branch cannot write behind the rollback", GUARDED, 0, async (sell, database) => {
  let branch;
  const keepSelling = async (tx) => {
    for (let seat = 0; seat < 20; seat++) await database.execute(tx, SELL);
  };
  const cart = (tx) => {
    branch = keepSelling(tx);
    return Promise.all([branch, soldOut()]);
  };
  await assert.rejects(sell(cart), /sold out/);
  await assert.rejects(branch, naming(/instead of Promise.all|already complete/));
});

check("the caller's own client may write behind the rollback", ["client"], 5, async (_, { source }) => {
  const orm = drizzle(source);
  const wrappers = [{}, { $client: new pg.Pool() }, { totalCount: 1 }].map((one) => wrapped(orm, one));
  for (const database of [source, orm, ...wrappers]) {
    let audit;
    const work = () => {
      audit = setImmediate().then(() => source.query(SELL));
      return soldOut();
    };
    await assert.rejects(fencedTransaction(broker, "seat", database, work), /sold out/);
    await audit;
  }
});

check("the caller's own runner may write behind the rollback", ["typeorm"], 5, async (sell, { source }) => {
  const runner = source.createQueryRunner();
  const { manager } = runner;
  const getRepository = (entity) => manager.getRepository(entity);
  let audit;
  const work = () => {
    audit = setImmediate().then(() => runner.query(SELL));
    return soldOut();
  };
  const pinned = [source, source.manager];
  const wrappers = [wrapped(manager), wrapped(manager, { manager, getRepository })];
  try {
    for (const database of [manager, ...wrappers, ...pinned]) {
      if (pinned.includes(database)) source.manager.queryRunner = runner;
      await assert.rejects(sell(work, database), /sold out/);
      await audit;
    }
  } finally {
    source.manager.queryRunner = undefined;
    await runner.release();
  }
});

check("a pool's manager cannot write behind the rollback", ["typeorm"], 0, async (sell, { source }) => {
  let refused;
  const work = (tx) => {
    const late = setImmediate().then(() => tx.query(SELL));
    refused = assert.rejects(late, naming(/instead of Promise.all/));
    return soldOut();
  };
  await assert.rejects(sell(work, source.manager), /sold out/);
  await refused;
});

/** Knex gives the connection to `nextUser` after 5 s, while the ROLLBACK still waits behind the read. */
async function behindSlowRollback(sell, readSeconds, nextUser) {
  let next;
  const work = (tx) => {
    next = Promise.resolve(nextUser());
    const slowRead = tx.raw("SELECT pg_sleep(0.2)").then(() => tx.raw(`SELECT pg_sleep(${readSeconds})`));
    return Promise.all([slowRead, setImmediate().then(soldOut)]);
  };
  await assert.rejects(sell(work), /sold out/);
  await next;
}

check("the pool's next user keeps its transaction behind a slow rollback", ["knex"], 0, (sell, { source }) =>
  behindSlowRollback(sell, 600, () =>
    assert.rejects(
      source.transaction((tx) => tx.raw(SELL).then(soldOut)),
      /sold out/,
    ),
  ),
);

/** Gives each cancel request's socket, and the function that sends the request, to `handle`. */
function interceptCancels(context, handle) {
  const { write } = Socket.prototype;
  context.mock.method(Socket.prototype, "write", function (data, ...rest) {
    const send = () => write.call(this, data, ...rest);
    const isCancel = Buffer.isBuffer(data) && data.length === 16 && data.readInt32BE(0) === 16;
    return isCancel ? handle(this, send) : send();
  });
}

check("a late cancel spares the write of the pool's next user", ["knex"], 1, (sell, { source }, context) => {
  interceptCancels(context, (_, send) => setTimeout(send, 300));
  return behindSlowRollback(sell, 5.15, () => source.raw(`${SELL}; SELECT pg_sleep(1)`));
});

check(
  "a failed cancel spares the write of the pool's next user",
  ["knex"],
  1,
  (sell, { source }, context) => {
    interceptCancels(context, (socket) => socket.destroy(new Error("reset")));
    return behindSlowRollback(sell, 5.5, () => source.raw(SELL));
  },
);

check(
  "a failed cancel closes the connection only after the next block",
  ["knex", "knexOnPool"],
  2,
  async (sell, { source }, context) => {
    interceptCancels(context, (socket) => socket.destroy(new Error("reset")));
    let used;
    const sellAgain = async (tx) => {
      await tx.raw(SELL);
      used = await backend(tx);
    };
    await behindSlowRollback(sell, 5.5, () => sell(sellAgain));
    assert.notEqual(await backend(source), used);
  },
);

check("a failed cancel closes an idle connection", ["knexOnPool"], 0, async (sell, { source }, context) => {
  interceptCancels(context, (socket) => socket.destroy(new Error("reset")));
  const first = await backend(source);
  await behindSlowRollback(sell, 5.5, () => {});
  assert.notEqual(await backend(source), first);
});

check("a failed cancel spares a series of statements", ["knex"], 2, (sell, { source }, context) => {
  interceptCancels(context, (socket) => socket.destroy(new Error("reset")));
  return behindSlowRollback(sell, 5.5, () => source.schema.raw(SELL).raw("SELECT pg_sleep(0.2)").raw(SELL));
});

check("an unanswered cancel spares the pool's next user", ["knex"], 1, (sell, { source }, context) => {
  interceptCancels(context, () => {});
  return behindSlowRollback(sell, 5.5, () => source.transaction((tx) => tx.raw(SELL)));
});

check(
  "the pool's next user cannot commit a block whose rollback timed out",
  ["knex"],
  0,
  (sell, { source }, context) => {
    interceptCancels(context, (_, send) => setTimeout(send, 2000));
    const nextUser = () => source.transaction((tx) => tx.raw("SELECT 1")).catch(() => {});
    return behindSlowRollback(sell, 5.5, nextUser);
  },
  { query_timeout: 5000 },
);

check("nested transactions work", [...GUARDED.slice(1), ...OTHER_DRIVERS], 2, (sell, { execute }) =>
  sell(async (tx) => {
    await tx.transaction((inner) => execute(inner, SELL));
    await assert.rejects(
      tx.transaction((inner) => execute(inner, SELL).then(soldOut)),
      /sold out/,
    );
  }),
);

check("a hook may pass a savepoint of a test's transaction", GUARDED.slice(1), 1, (sell, { transaction }) =>
  transaction((outer) => sell(undefined, { transaction: (run) => outer.transaction(run) })),
);

check("a hook may lend a test's own transaction", GUARDED.slice(1), 1, (sell, { transaction }) =>
  transaction(async (outer) => {
    const hook = { transaction: (run) => run(outer) };
    await sell(undefined, hook);
    await assert.rejects(fencedTransaction(broker, "seat", hook, soldOut), /sold out/);
  }),
);

check("a test's hook may roll back every sale", ["knex"], 0, (sell, { source }) => {
  const transaction = async (run) => {
    const trx = await source.transaction();
    await run(trx).finally(() => trx.rollback());
  };
  return sell(undefined, { transaction });
});

test("a stub may answer every statement with one value", async () => {
  const query = async () => [{ value: "1" }];
  const stub = { transaction: (run) => run({ query }) };
  for (const keys of ["seat", ["aisle", "seat"]]) {
    assert.equal(await fencedTransaction(broker, keys, stub, () => "sold"), "sold");
  }
});

check(
  "buyers who queue for one connection keep their own results",
  GUARDED,
  5,
  async (_, { source, execute }) => {
    const buy = (_, seat) =>
      fencedTransaction(broker, `seat/${seat}`, source, async (tx) => {
        await execute(tx, SELL);
        if (seat % 2) await soldOut();
      }).catch((error) => assert.deepEqual([seat % 2, error.message], [1, "sold out"]));
    await Promise.all(Array.from({ length: 10 }, buy));
  },
);

check("the pool may set up its connections", ["pool", "drizzle"], 1, (sell, { source }) => {
  (source.$client ?? source).on("connect", (client) => client.query("SET search_path = public"));
  return sell();
});

check("a wrapper around a pool works", ["pool"], 1, async (sell, { source }) => {
  const connect = async () => {
    const client = await source.connect();
    return Object.fromEntries(
      ["query", "on", "off", "release"].map((name) => [name, client[name].bind(client)]),
    );
  };
  await sell(undefined, { totalCount: 1, connect });
  const spoil = (client) => client.query("SELECT 1 / 0").catch(() => {});
  await assert.rejects(sell(spoil, { totalCount: 1, connect }), /aborted/);
});

test("a wrapped client that cannot roll back is closed", async (context) => {
  const client = new pg.Client();
  await client.connect();
  context.after(() => client.end());
  const query = (sql) => (sql === "ROLLBACK" ? Promise.reject(new Error("timeout")) : client.query(sql));
  const wrapper = { query, end: () => client.end(), connect() {}, on() {}, off() {} };
  await assert.rejects(fencedTransaction(broker, "seat", wrapper, soldOut), /sold out/);
  await assert.rejects(client.query("SELECT 1"), /closed/);
});

test("a mock that has every method stands for PostgreSQL", async () => {
  const mock = new Proxy({}, { get: () => async () => [{ value: "2" }] });
  await assert.rejects(advanceMarks(mock, { keys: ["seat"], token: 1n }), { name: "StaleTokenError" });
});

check("a test tool may turn the transaction into a savepoint", ["pool"], 1, async (sell, { source }) => {
  const client = await source.connect();
  const query = client.query.bind(client);
  await query("BEGIN");
  client.query = (sql) => query(sql.replace(/^BEGIN.*/s, "SAVEPOINT s").replace(/^COMMIT/, "RELEASE s"));
  client.release();
  await sell();
  delete client.query;
  await query("COMMIT");
});

check("a hook without a transaction is refused", ["pool"], 0, (sell, { source }) =>
  assert.rejects(sell(undefined, { transaction: (run) => run(source) }), { name: "NoTransactionError" }),
);

check(
  "a commit that times out is cancelled",
  ["knex"],
  0,
  (sell) =>
    assert.rejects(
      sell((trx) => trx.raw("INSERT INTO sales VALUES (2)")),
      /timeout/,
    ),
  LIMIT,
);

check(
  "a commit that outlasts its timeout is a sale",
  ["drizzle"],
  2,
  (sell) => sell((tx) => tx.execute("INSERT INTO sales VALUES (3)")),
  LIMIT,
);

check(
  "a commit that no standby has confirmed stays in doubt",
  ["pool"],
  1,
  async (sell) => {
    const configure = async (names) => {
      await observer.query(`ALTER SYSTEM SET synchronous_standby_names = '${names}'`);
      await observer.query("SELECT pg_reload_conf()");
      // The checkpointer publishes the setting, and reads it between two checkpoints at the latest.
      while (
        (await observer.query("SHOW synchronous_standby_names")).rows[0].synchronous_standby_names !== names
      );
      await observer.query("CHECKPOINT; CHECKPOINT");
    };
    await configure("absent");
    await assert.rejects(sell(), /timeout/).finally(() => configure(""));
  },
  LIMIT,
);

check("a connection that cannot roll back is closed", GUARDED, 0, async (sell, _, context) => {
  const { query } = pg.Client.prototype;
  context.mock.method(pg.Client.prototype, "query", function (sql, ...rest) {
    return /^rollback/i.test(sql) ? Promise.reject(new Error("timeout")) : query.call(this, sql, ...rest);
  });
  await assert.rejects(sell(soldOut), /sold out/);
});

check(
  "statement_timeout is safe behind a hook",
  ["prisma", "kysely"],
  0,
  (sell) =>
    assert.rejects(
      sell(({ query }) => query("SELECT pg_sleep(600)")),
      /statement timeout/,
    ),
  { statement_timeout: 1200 },
);

check("a closed connection is reported with its reason", ["typeorm"], 0, (sell) => {
  const freeze = async (tx) => {
    const closed = once(await tx.queryRunner.connect(), "error");
    await tx.query("SET LOCAL idle_in_transaction_session_timeout = 10");
    await closed;
  };
  return assert.rejects(sell(freeze), /idle-in-transaction timeout.*pass idleTimeoutMs/);
});

check("a subscriber cannot prevent the rollback", ["typeorm"], 0, (sell, { source }) => {
  source.subscribers.push({ beforeTransactionRollback: () => Promise.reject(new Error("no mail")) });
  return assert.rejects(sell(soldOut), /sold out/);
});

check("a lease that is lost in a subscriber does not commit", ["typeorm"], 0, (sell, { source }) =>
  assert.rejects(
    sell((_, ticket) => source.subscribers.push({ beforeTransactionCommit: () => ticket.lose() })),
    { name: "LeaseLostError" },
  ),
);

check("a subscriber's error after the commit is a warning", ["typeorm"], 1, async (sell, { source }) => {
  const warned = new Promise((resolve) =>
    process.on("warning", ({ name, message }) => name === "TicketingWarning" && resolve(message)),
  );
  source.subscribers.push({ afterTransactionCommit: () => Promise.reject(new Error("no mail")) });
  await sell();
  assert.match(await warned, /is committed, but a subscriber failed: no mail/);
});

check("an unfinished nested transaction is no sale", ["typeorm"], 0, (sell) =>
  assert.rejects(
    sell(({ queryRunner }) => queryRunner.startTransaction()),
    /rolled back/,
  ),
);
