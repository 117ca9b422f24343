/** Three nodes in this process that share one lock table, and whose leader and connections a test can upset. */

import { once } from "node:events";
import { type AddressInfo, createServer, type Server, type Socket } from "node:net";
import type { TestContext } from "node:test";
import { type BrokerOptions, TicketBroker } from "../src/index.js";
import { sleep } from "../src/runtime/waiting.js";

interface Request {
  readonly socket: Socket;
  readonly owner: bigint;
  readonly key: string;
}

const FIELD_BYTES: Record<string, number> = { W: 30, R: 8, C: 8, X: 10, I: 24, H: 0, F: 0, O: 0 };

function reply(socket: Socket, opcode: string, ids: bigint[], key: string): void {
  const fields = Buffer.alloc(8 * ids.length + (opcode === "G" ? 4 : 0));
  for (const [index, id] of ids.entries()) fields.writeBigUInt64BE(id, 8 * index);
  if (socket.writable) socket.write(Buffer.concat([Buffer.from(opcode), fields, Buffer.from(`${key}\n`)]));
}

/** Leases never expire here, so a grant that the client forgets stays in `held`. */
export class ModelCluster {
  readonly addresses: string[] = [];
  readonly held = new Map<string, { token: bigint; owner: bigint }>();
  readonly sockets = new Map<Socket, number>();
  waiters: Request[] = [];
  /** A real leader applies a cancel only after its commit, and answers later requests meanwhile. */
  cancelDelayMs = 0;
  /** Both delays count on the library's clock, which a test can slow down. */
  inspectionDelayMs = 0;
  /** The opcodes of the requests that the nodes have served. */
  served = "";
  readonly #servers: Server[] = [];
  readonly #cancelled = new Set<bigint>();
  #leader = 0;
  #lastToken = 0n;

  constructor(private readonly clusterId?: string) {}

  async start(): Promise<void> {
    for (const node of [0, 1, 2]) {
      const server = createServer({ noDelay: true }, (socket) => this.#accept(socket, node));
      await once(server.listen(0, "127.0.0.1"), "listening");
      this.#servers.push(server);
      this.addresses.push(`127.0.0.1:${(server.address() as AddressInfo).port}`);
    }
  }

  stop(): void {
    for (const socket of this.sockets.keys()) socket.destroy();
    for (const server of this.#servers) server.close();
  }

  /** Stops the leader for good. The next node leads, and tells only those who connect to it. */
  crashLeader(): void {
    this.#servers[this.#leader]?.close();
    for (const [socket, node] of this.sockets) if (node === this.#leader) socket.destroy();
    this.#leader = (this.#leader + 1) % 3;
  }

  /** Ends every wait, which the model never does by itself. */
  timeOut(opcode: "T" | "F" | "V" = "T"): void {
    for (const { socket, owner, key } of this.waiters.splice(0)) reply(socket, opcode, [owner], key);
  }

  /** Announces the leader that is `step` nodes on. The old one refuses its waiters, or drops their connections. */
  changeLeader(step: 0 | 1 | 2, planned: boolean): void {
    this.#leader = (this.#leader + step) % 3;
    for (const { socket, owner, key } of this.waiters.splice(0)) {
      if (planned) reply(socket, "V", [owner], key);
      else socket.destroy();
    }
    for (const socket of this.sockets.keys()) {
      if (socket.writable) socket.write(`L${this.addresses[this.#leader]}\n`);
    }
  }

  #accept(socket: Socket, node: number): void {
    let bytes = Buffer.alloc(0);
    const keepAlive = setInterval(
      () => socket.writable && this.sockets.has(socket) && socket.write("\n"),
      1000,
    );
    const id = this.clusterId ? `+u=${this.clusterId}` : "";
    socket.write(
      `TICKETING/1+x+w+r+i+m+f+c${id}+d=1.0000000000000000+n=${this.addresses[node]} 0123456789abcdef\n`,
    );
    socket.on("error", () => {});
    socket.on("close", () => {
      clearInterval(keepAlive);
      this.sockets.delete(socket);
      this.waiters = this.waiters.filter((waiter) => waiter.socket !== socket);
    });
    socket.on("data", (chunk: Buffer) => {
      bytes = Buffer.concat([bytes, chunk]);
      while (socket.writable) {
        const opcode = this.sockets.has(socket) ? bytes.toString("latin1", 0, 1) : "";
        const textAt = 1 + (FIELD_BYTES[opcode] ?? 0);
        const end = bytes.indexOf("\n", textAt);
        if (end < 0) return;
        if (opcode === "") {
          this.sockets.set(socket, node);
          socket.write(`L${this.addresses[this.#leader]}\n`);
        } else if (opcode === "O") {
          socket.write(`O${this.addresses.join(" ")}\n`);
        } else if (!"HF".includes(opcode)) {
          const request = {
            socket,
            owner: bytes.readBigUInt64BE(opcode === "W" ? 5 : 1),
            key: bytes.toString("utf8", textAt, end).split("\r")[0] as string,
          };
          if (opcode === "C" && this.cancelDelayMs > 0) {
            sleep(this.cancelDelayMs, undefined).then(() =>
              this.#serve(opcode, request, false, node === this.#leader),
            );
          } else if (request.owner !== 0n) {
            this.#serve(opcode, request, bytes.readUInt16BE(1) === 0, node === this.#leader);
          }
        }
        bytes = bytes.subarray(end + 1);
      }
    });
  }

  #serve(opcode: string, request: Request, isTry: boolean, leads: boolean): void {
    const { socket, owner: id, key } = request;
    this.served += opcode;
    const holder = this.held.get(key);
    if (!leads && "WI".includes(opcode)) {
      reply(socket, "V", [id], key);
      socket.write(`L${this.addresses[this.#leader]}\n`);
    } else if (!leads) {
      socket.end(`M${this.addresses[this.#leader]}\n`);
    } else if (opcode === "I") {
      sleep(this.inspectionDelayMs, undefined).then(() => reply(socket, "B", [id], key));
    } else if (opcode === "W") {
      if (this.#cancelled.has(id) || (isTry && holder)) reply(socket, "T", [id], key);
      else this.waiters.push(request);
    } else if (opcode === "X") {
      reply(socket, holder?.token === id ? "X" : "N", [id], key);
    } else {
      const holds = (opcode === "R" ? holder?.token : holder?.owner) === id;
      if (holds) this.held.delete(key);
      if (opcode === "C") this.#cancelled.add(id);
      this.waiters = this.waiters.filter((waiter) => waiter.owner !== id);
      reply(socket, holds ? "R" : "N", [id], key);
    }
    const next = this.waiters.find((waiter) => waiter.key === key);
    if (!next || this.held.has(key)) return;
    this.waiters.splice(this.waiters.indexOf(next), 1);
    this.held.set(key, { token: ++this.#lastToken, owner: next.owner });
    reply(next.socket, "G", [this.#lastToken, next.owner], key);
  }
}

export async function connect(context: TestContext, options: Partial<BrokerOptions> = {}) {
  const cluster = new ModelCluster();
  await cluster.start();
  const warnings: string[] = [];
  const logger = { info() {}, warn: (line: string) => warnings.push(line) };
  const broker = new TicketBroker({ logger, ...options, addrs: cluster.addresses });
  context.after(() => broker.close().finally(() => cluster.stop()));
  await broker.waitReady();
  return { cluster, broker, warnings };
}
