// Only compiled: the installed declarations must infer each ORM's transaction type and the work's result.
import type { NodePgDatabase } from "drizzle-orm/node-postgres";
import { pgTable, text } from "drizzle-orm/pg-core";
import type { Knex } from "knex";
import { fencedTransaction, TicketBroker } from "ticketing-client";
import { openTelemetry } from "ticketing-client/opentelemetry";

const broker = await TicketBroker.fromConfig({ onEvent: openTelemetry() });
const seats = pgTable("seats", { owner: text() });

export function withKnex(db: Knex): Promise<number> {
  return fencedTransaction(broker, "seat", db, {}, async (trx) => trx("seats").update({ owner: "anna" }));
}

export function withDrizzle(db: NodePgDatabase): Promise<{ owner: string | null }[]> {
  return fencedTransaction(broker, "seat", db, {}, async (tx) => tx.select().from(seats));
}

export async function job(): Promise<string> {
  const result = await broker.once("report", { holdMs: 30_000 }, async ({ key }) => key);
  return result.ran ? result.value : "skipped";
}
