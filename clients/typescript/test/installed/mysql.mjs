// What the shared contract cannot stage on MySQL and MariaDB. The argument is the shared vectors of the marks.

import assert from "node:assert/strict";
import { once } from "node:events";
import { after, test } from "node:test";
import { drizzle } from "drizzle-orm/mysql2";
import { drizzle as drizzleSqlite } from "drizzle-orm/sqlite-proxy";
import knex from "knex";
import mysql from "mysql2/promise";
import { Sequelize } from "sequelize";
import { advanceMarks, fencedTransaction, marksSchema } from "ticketing-client";
import { fakeTicket } from "ticketing-client/testing";
import { open } from "./databases.mjs";
import { sequelizeHook } from "./hooks.mjs";

const uri = process.env.DATABASE_URL;
const vectors = JSON.parse(process.argv[2]);
const SELL = "INSERT INTO sales VALUES (1)";
const ALL = ["pool", "knex", "drizzle", "typeorm"];
const broker = { lock: async (keys, { shared }) => fakeTicket(keys, { shared }) };
const rival = await mysql.createConnection({ uri, multipleStatements: true, supportBigNumbers: true });
await rival.query(`${marksSchema({ dialect: "mysql" })}; CREATE TABLE sales (seat int);
  CREATE TABLE gate (passed int); INSERT INTO gate VALUES (0)`);
after(() => rival.end());

/** Plays a case, and then checks the connection and counts the sales. */
function check(name, drivers, sold, play, settings = {}) {
  for (const driver of drivers) {
    test(`${name}: ${driver}`, async (context) => {
      await rival.query("ROLLBACK; DELETE FROM sales; DELETE FROM ticketing_marks");
      const database = await open(driver, { connectionString: uri, ...settings });
      context.after(database.close);
      const sell = (then = () => {}, options = {}, source = database.source) =>
        fencedTransaction(broker, "seat", source, options, async (tx, ticket) => {
          await database.execute(tx, SELL);
          await then(tx, ticket);
        });
      await play(sell, database);
      const [row] = await database.transaction((tx) => database.execute(tx, "SELECT @@autocommit"));
      assert.equal(Number(Object.values(row)[0]), 1);
      assert.equal((await rival.query("SELECT * FROM sales"))[0].length, sold);
    });
  }
}

const naming = (pattern) => (error) => pattern.test(`${error} ${error.cause}`);
const soldOut = () => Promise.reject(new Error("sold out"));
const otherHolderCommits = () => rival.query("INSERT INTO ticketing_marks VALUES ('seat', 1)");

check("the shared vectors give the same marks", ["knex"], 0, async (_, { transaction }) => {
  for (const schema of [...vectors.schemas.mysql.slice(1), marksSchema({ dialect: "mysql" })]) {
    await rival.query(`DROP TABLE ticketing_marks; ${schema}`);
    for (const { name, steps, marks } of vectors.cases) {
      for (const step of steps) {
        const advancing = transaction((tx) => advanceMarks(tx, { ...step, token: BigInt(step.token) }));
        await (step.stale ? assert.rejects(advancing, { name: "StaleTokenError" }) : advancing);
      }
      const [[rows]] = await rival.query(
        "SELECT * FROM ticketing_marks WHERE token > 0 AND `key` NOT LIKE '% +'; DELETE FROM ticketing_marks",
      );
      assert.deepEqual(Object.fromEntries(rows.map(({ key, token }) => [key, String(token)])), marks, name);
    }
  }
});

check("the marks need a transaction, and no idle limit", [...ALL, "client"], 0, async (_, { source }) => {
  await assert.rejects(advanceMarks(source, fakeTicket("seat")), { name: "NoTransactionError" });
  await assert.rejects(advanceMarks(source, fakeTicket("seat"), { idleTimeoutMs: 5000 }), {
    field: "idleTimeoutMs",
  });
});

check(
  "thousands of slots are fenced in a transaction of your own",
  ["pool"],
  0,
  async (_, { transaction }) => {
    const advance = (token, slots) =>
      transaction((tx) => advanceMarks(tx, fakeTicket("gpu", { token, slots })));
    const all = Array.from({ length: 2050 }, (_, slot) => slot);
    await advance(3n, [999]);
    await assert.rejects(advance(2n, all), { key: "gpu 999", mark: 3n });
    await advance(4n, all);
    assert.equal((await rival.query("SELECT * FROM ticketing_marks WHERE token = 4"))[0].length, all.length);
  },
);

check(
  "an old snapshot is refused, and the probe leaves none",
  ALL,
  1,
  async (_, { transaction, execute }) => {
    const ticket = fakeTicket("seat", { token: 2n });
    const late = transaction(async (tx) => {
      await execute(tx, "SELECT * FROM sales");
      await otherHolderCommits();
      await advanceMarks(tx, ticket);
    });
    await assert.rejects(late, { name: "StaleSnapshotError", httpStatus: 503 });
    await transaction(async (tx) => {
      await advanceMarks(tx, ticket);
      await rival.query(SELL);
      assert.equal((await execute(tx, "SELECT * FROM sales")).length, 1);
    });
  },
);

check("a snapshot that misses a holder's second transaction is refused", ALL, 2, async (_, database) => {
  const { transaction, execute } = database;
  const first = fakeTicket("seat", { token: 1n });
  const write = async (sql) => {
    await rival.query("BEGIN");
    await advanceMarks(rival, first);
    await rival.query(`${sql}; COMMIT`);
  };
  await write("DO 0");
  for (const shared of [true, false]) {
    const late = transaction(async (tx) => {
      await execute(tx, "SELECT * FROM sales");
      await write(SELL);
      await advanceMarks(tx, fakeTicket("seat", { token: 2n, shared }));
    });
    await assert.rejects(late, { name: "StaleSnapshotError" });
  }
  await transaction((tx) => advanceMarks(tx, fakeTicket("seat", { token: 2n })));
  const [rows] = await rival.query("SELECT token FROM ticketing_marks WHERE `key` = 'seat +'");
  assert.deepEqual(rows, [{ token: 4 }]);
});

check("a subscriber's old snapshot is refused", ["typeorm"], 0, async (sell, { source }) => {
  source.subscribers.push({
    afterTransactionStart: ({ manager }) => manager.query("SELECT * FROM sales").then(otherHolderCommits),
  });
  await assert.rejects(sell(), { name: "StaleSnapshotError" });
  source.subscribers.pop();
});

const WAYS = {
  "a queued write": (connection, sql) => Promise.all([connection.execute(sql), connection.query(SELL)]),
  "a prepared statement": async (connection, sql) => (await connection.prepare(sql)).execute([]),
  "a stream": ({ connection }, sql) => once(connection.query(sql), "end"),
};
for (const [name, run] of Object.entries(WAYS)) {
  check(`a caught deadlock with ${name} stores nothing`, ["pool"], 0, async (sell) => {
    const work = async (connection) => {
      // InnoDB's victim is the transaction that has changed fewer rows.
      await rival.query(
        `BEGIN; UPDATE gate SET passed = 1; INSERT INTO gate VALUES ${Array(100).fill("(0)")}`,
      );
      await Promise.all([
        assert.rejects(run(connection, "UPDATE gate SET passed = 2"), /Deadlock/),
        rival.query("SELECT * FROM sales FOR UPDATE; ROLLBACK"),
      ]);
      await connection.query(SELL);
    };
    for (const shared of [false, true])
      await assert.rejects(sell(work, { shared }), /rolled the transaction back/);
  });
}

check("a caught error that ends only its statement is harmless", ALL, 2, async (sell, { execute }) => {
  for (const shared of [false, true])
    await sell((tx) => assert.rejects(execute(tx, "SELECT missing")), { shared });
});

check("an implicit commit is refused", ALL, 0, async (sell, { execute }) => {
  for (const sql of ["BEGIN", "CREATE TABLE other (a int)"]) {
    await assert.rejects(
      sell((tx) => execute(tx, sql)),
      naming(/was refused/),
    );
  }
});

check(
  "a commit in a script is admitted",
  ["pool"],
  1,
  (sell) =>
    assert.rejects(
      sell((tx) => tx.query(`DO 0; COMMIT; ${SELL}`)),
      /earlier writes are stored/,
    ),
  { multipleStatements: true },
);

check("a commit in a procedure is admitted, also by work that fails", ALL, 2, async (sell, { execute }) => {
  const body = `COMMIT; ${SELL}; END`;
  // The tests' MariaDB has no system tables, so it cannot store a procedure. It can run one without a name.
  const [[{ mariadb }]] = await rival.query("SELECT VERSION() LIKE '%MariaDB%' AS mariadb");
  if (!mariadb) await rival.query(`DROP PROCEDURE IF EXISTS finish; CREATE PROCEDURE finish() BEGIN ${body}`);
  for (const ending of [() => {}, soldOut])
    await assert.rejects(
      sell((tx) => execute(tx, mariadb ? `BEGIN NOT ATOMIC ${body}` : "CALL finish()").then(ending)),
      /earlier writes are stored/,
    );
});

check("a write after the block is refused", ALL, 1, async (sell, { execute }) => {
  const kept = [];
  await sell((tx) => kept.push(tx));
  await assert.rejects(
    sell((tx) => kept.push(tx) && soldOut()),
    /sold out/,
  );
  for (const tx of kept)
    await assert.rejects(
      async () => execute(tx, SELL),
      naming(/after its end|already complete|already released/),
    );
});

check("a late prepared statement or stream is refused", ["pool"], 1, async (sell) => {
  let statement;
  let connection;
  await sell(async (tx) => {
    [statement, connection] = [await tx.prepare(SELL), tx.connection];
  });
  await assert.rejects(statement.execute([]), /after its end/);
  assert.throws(() => connection.query(SELL), /after its end/);
});

check("a statement that outlasts its timeout is rolled back", ["pool"], 0, (sell) =>
  assert.rejects(
    sell((tx) => tx.query({ sql: "INSERT INTO sales VALUES (SLEEP(0.3))", timeout: 1 })),
    /timeout/,
  ),
);

check("nested transactions work", ALL.slice(1), 2, (sell, { execute }) =>
  sell(async (tx) => {
    await tx.transaction((inner) => execute(inner, SELL));
    await assert.rejects(
      tx.transaction((inner) => execute(inner, SELL).then(soldOut)),
      /sold out/,
    );
  }),
);

check("buyers who queue for one connection keep their own results", ALL, 2, async (sell) => {
  const buy = (fails) => (fails ? assert.rejects(sell(soldOut), /sold out/) : sell());
  await Promise.all([true, false, true, false].map(buy));
});

check(
  "the application's conversions do not reach the marks",
  ["pool"],
  0,
  async (sell) => {
    await rival.query(`INSERT INTO ticketing_marks VALUES ('seat', ${2n ** 62n - 1n})`);
    await assert.rejects(sell(), { mark: 2n ** 62n - 1n });
  },
  { rowsAsArray: true, namedPlaceholders: true, typeCast: (field) => Number(field.string()) },
);

for (const type of ["DECIMAL(20)", "VARCHAR(32)"]) {
  check(`a stale token fails in a ${type} column`, ["client"], 1, async (sell) => {
    await rival.query(`DROP TABLE IF EXISTS own;
      CREATE TABLE own (\`key\` varbinary(255) PRIMARY KEY, token ${type});
      INSERT INTO own VALUES ('seat', NULL)`);
    await sell(undefined, { table: "own" });
    await rival.query("UPDATE own SET token = 1000000");
    await assert.rejects(sell(undefined, { table: "own" }), { name: "StaleTokenError" });
  });
}

check(
  "without strict mode, a stale token and a narrow column still fail",
  ["client"],
  0,
  async (sell, { source }) => {
    await source.query("SET sql_mode = ''");
    await rival.query("CREATE TABLE narrow (`key` binary(2) PRIMARY KEY, token bigint)");
    await assert.rejects(sell(undefined, { table: "narrow" }), { field: "table" });
    await rival.query("INSERT INTO ticketing_marks VALUES ('seat', 1000000)");
    await assert.rejects(sell(), { name: "StaleTokenError" });
  },
);

check("a pool with callbacks gets advice that works", ["pool"], 1, async (sell, { source }) => {
  await assert.rejects(sell(undefined, {}, source.pool), /pass database\.promise\(\)/);
  await sell(undefined, {}, source.pool.promise());
});

check(
  "Drizzle works on a pool with promises, and on one connection",
  ["pool", "client"],
  1,
  (_, { source }) => fencedTransaction(broker, "seat", drizzle(source), (tx) => tx.execute(SELL)),
);

test("another database or driver is told what works", async (context) => {
  const sequelize = new Sequelize(uri, { logging: false });
  context.after(() => sequelize.close());
  const others = ["mssql", "mysql"].map((client) => knex({ client }));
  for (const source of [...others, drizzleSqlite(assert.fail), sequelizeHook(sequelize), {}]) {
    await assert.rejects(
      fencedTransaction(broker, "seat", source, assert.fail),
      /PostgreSQL .* MySQL or MariaDB/,
    );
  }
});
