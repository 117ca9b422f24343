// A shop that sells each seat once, with Prisma. See ../README.md.

import { createServer, type IncomingMessage } from "node:http";
import { PrismaPg } from "@prisma/adapter-pg";
import { type Customer, type Prisma, PrismaClient } from "@prisma/client";
import { fencedTransaction, TicketBroker, TicketError, type TransactionHook } from "ticketing-client";

const broker = await TicketBroker.fromConfig();
const prisma = new PrismaClient({ adapter: new PrismaPg({ connectionString: process.env.DATABASE_URL }) });

// The block calls this after the grant, so a waiting buyer holds no connection.
const database: TransactionHook<Prisma.TransactionClient> = {
  transaction: (run) => prisma.$transaction((tx) => run({ tx, query: (sql) => tx.$queryRawUnsafe(sql) })),
};

async function logIn(request: IncomingMessage): Promise<Customer | null> {
  const token = request.headers.authorization?.match(/^Bearer (.+)$/)?.[1];
  return token ? prisma.customer.findUnique({ where: { token } }) : null;
}

async function buy(customer: Customer, id: number): Promise<[number, object]> {
  // This look-up only keeps the buyers of a sold seat out of the queue.
  const listed = await prisma.seat.findUnique({ where: { id } });
  if (!listed) return [404, { error: "no such seat" }];
  if (listed.ownerId !== null) return [409, { error: "the seat is sold" }];

  const options = { leaseMs: 5000, waitMs: 30_000 };
  return fencedTransaction(broker, `seat:${id}`, database, options, async ({ tx }) => {
    // Read again, because an earlier holder may have bought the seat during the wait.
    const seat = await tx.seat.findUniqueOrThrow({ where: { id } });
    if (seat.ownerId !== null) return [409, { error: "the seat is sold" }];
    await tx.seat.update({ where: { id }, data: { ownerId: customer.id } });
    return [201, await tx.order.create({ data: { seatId: id, customerId: customer.id } })];
  });
}

async function answer(request: IncomingMessage): Promise<[number, object]> {
  try {
    const customer = await logIn(request);
    if (!customer) return [401, { error: "log in first" }];
    const route = `${request.method} ${request.url}`;
    if (route === "GET /me") return [200, { id: customer.id }];
    const seat = route.match(/^POST \/seats\/(\d{1,9})\/buy$/)?.[1];
    return seat ? await buy(customer, Number(seat)) : [404, { error: "no such page" }];
  } catch (error) {
    console.error(String(error));
    // A holder that wakes after its lease gets an error of Prisma or pg, and those share no class.
    const status = error instanceof TicketError ? error.httpStatus : 503;
    return [status, { error: "the request failed; check your orders, and try again" }];
  }
}

createServer(async (request, response) => {
  const [status, body] = await answer(request);
  response.writeHead(status, { "Content-Type": "application/json" }).end(JSON.stringify(body));
}).listen(Number(process.env.PORT ?? 8000), "127.0.0.1");
