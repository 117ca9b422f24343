// Opens each driver with a pool of one connection. The hooks are those of the guide.

import { PrismaPg } from "@prisma/adapter-pg";
import { PrismaClient } from "@prisma/client";
import { drizzle as drizzleMySql } from "drizzle-orm/mysql2";
import { drizzle } from "drizzle-orm/node-postgres";
import { drizzle as drizzlePostgresJs } from "drizzle-orm/postgres-js";
import knex from "knex";
import { CompiledQuery, Kysely, PostgresDialect } from "kysely";
import mysql from "mysql2/promise";
import pg from "pg";
import postgres from "postgres";
import { Sequelize } from "sequelize";
import { DataSource } from "typeorm";
import { kyselyHook, prismaHook, sequelizeHook } from "./hooks.mjs";

const ignore = () => {};
const newPool = (settings) => new pg.Pool({ ...settings, max: 1 }).on("error", ignore);

async function inOwnTransaction(client, run) {
  client.on("error", ignore);
  await client.query("BEGIN");
  const result = await run(client).catch(async (error) => {
    await client.query("ROLLBACK").catch(ignore);
    throw error;
  });
  await client.query("COMMIT");
  client.off("error", ignore);
  return result;
}

const DRIVERS = {
  pool(settings) {
    const source = newPool(settings);
    const transaction = async (run) => {
      const client = await source.connect();
      return inOwnTransaction(client, run).finally(() => client.release());
    };
    return { source, transaction, close: () => source.end() };
  },
  async client(settings) {
    const source = new pg.Client(settings).on("error", ignore);
    await source.connect();
    return { source, transaction: (run) => inOwnTransaction(source, run), close: () => source.end() };
  },
  knex(connection) {
    const source = knex({ client: "pg", connection, pool: { min: 0, max: 1 }, log: { warn: ignore } });
    return { source, execute: (trx, sql) => trx.raw(sql), end: (trx, how) => trx[how]() };
  },
  knexOnPool(settings) {
    const connectionPool = new pg.Pool({ ...settings, max: 1 }); // Many programs add no error listener.
    const source = knex({ client: "pg", connectionPool, log: { warn: ignore } });
    return { source, execute: (trx, sql) => trx.raw(sql), close: () => connectionPool.end() };
  },
  drizzle(settings) {
    const source = drizzle(newPool(settings));
    const execute = (tx, sql) => tx.execute(sql);
    return { source, execute, end: execute, close: () => source.$client.end() };
  },
  drizzleOnPostgresJs() {
    const source = drizzlePostgresJs(postgres({ max: 1, onnotice: ignore }));
    return { source, execute: (tx, sql) => tx.execute(sql), close: () => source.$client.end() };
  },
  /** Like pg's native binding, these clients do not show the server's messages. */
  drizzleOnOtherClients(settings) {
    const pool = newPool(settings);
    class OtherPool {
      query = pool.query.bind(pool);
      async connect() {
        const client = await pool.connect();
        return Object.fromEntries(
          ["query", "on", "off", "release"].map((name) => [name, client[name].bind(client)]),
        );
      }
    }
    const source = drizzle({ client: new OtherPool() });
    return { source, execute: (tx, sql) => tx.execute(sql), close: () => pool.end() };
  },
  async typeorm({ connectionString: url, type = "postgres", ...extra }) {
    const source = await new DataSource({ type, url, poolSize: 1, extra }).initialize();
    return { source, end: ({ queryRunner }, how) => queryRunner[`${how}Transaction`]() };
  },
  prisma(settings) {
    const adapter = new PrismaPg({ ...settings, max: 1 });
    const prisma = new PrismaClient({ adapter, transactionOptions: { maxWait: 60_000, timeout: 60_000 } });
    // Prisma cannot read a column of the type void.
    const execute = ({ tx }, sql) =>
      sql.includes("advisory") ? tx.$executeRawUnsafe(sql) : tx.$queryRawUnsafe(sql);
    const write = (sql) => prisma.$executeRawUnsafe(sql);
    return { source: prismaHook(prisma), execute, write, close: () => prisma.$disconnect() };
  },
  sequelize({ connectionString, ...dialectOptions }) {
    const sequelize = new Sequelize(connectionString, { dialectOptions, pool: { max: 1 }, logging: false });
    return {
      source: sequelizeHook(sequelize),
      end: ({ tx }, how) => tx[how](),
      write: (sql) => sequelize.query(sql),
      close: () => sequelize.close(),
    };
  },
  kysely(settings) {
    const pool = newPool(settings).on("connect", (client) => client.on("error", ignore));
    const db = new Kysely({ dialect: new PostgresDialect({ pool }) });
    const write = (sql) => db.executeQuery(CompiledQuery.raw(sql));
    return { source: kyselyHook(db), write, close: () => db.destroy() };
  },
};

const endByMethod = (transaction, how) => transaction[how]();
const rowsOf = (method) => async (transaction, sql) => (await transaction[method](sql))[0];
const MYSQL2 = { execute: rowsOf("query"), end: endByMethod };

const MYSQL_DRIVERS = {
  pool({ connectionString: uri, query_timeout: _, ...settings }) {
    const source = mysql.createPool({ uri, connectionLimit: 1, ...settings });
    const transaction = async (run) => {
      const connection = await source.getConnection();
      return inOwnTransaction(connection, run).finally(() => connection.release());
    };
    return { ...MYSQL2, source, transaction, close: () => source.end() };
  },
  async client({ connectionString }) {
    const source = (await mysql.createConnection(connectionString)).on("error", ignore);
    return {
      ...MYSQL2,
      source,
      transaction: (run) => inOwnTransaction(source, run),
      close: () => source.end(),
    };
  },
  knex({ connectionString: connection }) {
    const source = knex({ client: "mysql2", connection, pool: { min: 0, max: 1 }, log: { warn: ignore } });
    return { source, execute: rowsOf("raw"), end: endByMethod };
  },
  drizzle({ connectionString: uri }) {
    const source = drizzleMySql({ connection: { uri, connectionLimit: 1 } });
    const execute = rowsOf("execute");
    return { source, execute, end: execute, close: () => source.$client.promise().end() };
  },
  typeorm: ({ connectionString }) => DRIVERS.typeorm({ connectionString, type: "mysql" }),
};

/**
 * `source` is what the block takes, `transaction` is the driver's own, and `end` commits or rolls back from inside.
 * `write` runs a statement outside any transaction.
 */
export async function open(driver, settings) {
  const drivers = settings.connectionString.startsWith("mysql:") ? MYSQL_DRIVERS : DRIVERS;
  const { source, ...own } = await drivers[driver](settings);
  const execute = (transaction, sql) => transaction.query(sql);
  const transaction = (run) => source.transaction(run);
  const write = (sql) => (own.execute ?? execute)(source, sql);
  return { source, execute, end: execute, transaction, write, close: () => source.destroy(), ...own };
}
