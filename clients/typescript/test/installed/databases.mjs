// Opens each driver with a pool of one connection. The hooks are those of the guide.

import { PrismaPg } from "@prisma/adapter-pg";
import { PrismaClient } from "@prisma/client";
import { drizzle } from "drizzle-orm/node-postgres";
import knex from "knex";
import { Kysely, PostgresDialect } from "kysely";
import pg from "pg";
import { Sequelize } from "sequelize";
import { DataSource } from "typeorm";
import { kyselyHook, prismaHook, sequelizeHook } from "./hooks.mjs";

const ignore = () => {};
const newPool = (settings) => new pg.Pool({ ...settings, max: 1 }).on("error", ignore);

async function inOwnTransaction(client, run) {
  client.on("error", ignore);
  await client.query("BEGIN");
  const result = await run(client);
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
  drizzle(settings) {
    const source = drizzle(newPool(settings));
    const execute = (tx, sql) => tx.execute(sql);
    return { source, execute, end: execute, close: () => source.$client.end() };
  },
  async typeorm({ connectionString: url, ...extra }) {
    const source = await new DataSource({ type: "postgres", url, poolSize: 1, extra }).initialize();
    return { source, end: ({ queryRunner }, how) => queryRunner[`${how}Transaction`]() };
  },
  prisma(settings) {
    const adapter = new PrismaPg({ ...settings, max: 1 });
    const prisma = new PrismaClient({ adapter, transactionOptions: { maxWait: 60_000, timeout: 60_000 } });
    // Prisma cannot read a column of the type void.
    const execute = ({ tx }, sql) =>
      sql.includes("advisory") ? tx.$executeRawUnsafe(sql) : tx.$queryRawUnsafe(sql);
    return { source: prismaHook(prisma), execute, close: () => prisma.$disconnect() };
  },
  sequelize({ connectionString, ...dialectOptions }) {
    const sequelize = new Sequelize(connectionString, { dialectOptions, pool: { max: 1 }, logging: false });
    return {
      source: sequelizeHook(sequelize),
      end: ({ tx }, how) => tx[how](),
      close: () => sequelize.close(),
    };
  },
  kysely(settings) {
    const pool = newPool(settings).on("connect", (client) => client.on("error", ignore));
    const db = new Kysely({ dialect: new PostgresDialect({ pool }) });
    return { source: kyselyHook(db), close: () => db.destroy() };
  },
};

/** `source` is what the block takes, `transaction` is the driver's own, and `end` commits or rolls back from inside. */
export async function open(driver, settings) {
  const { source, ...own } = await DRIVERS[driver](settings);
  const execute = (transaction, sql) => transaction.query(sql);
  const transaction = (run) => source.transaction(run);
  return { source, execute, end: execute, transaction, close: () => source.destroy(), ...own };
}
