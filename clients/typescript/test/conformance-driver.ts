/** Exposes the library to the conformance scenarios. tests/conformance/README.md defines the protocol. */

import assert from "node:assert/strict";
import { createHook } from "node:async_hooks";
import { EventEmitter, once } from "node:events";
import { createInterface } from "node:readline";
import { setImmediate, setTimeout } from "node:timers/promises";
import {
  InvalidInputError,
  type KeyState,
  type Pause,
  type Ticket,
  TicketBroker,
  TicketError,
} from "../src/index.js";
import { isTlsWord } from "../src/net/settings.js";

/** Each call has only some of these fields. */
interface Call {
  id: number;
  do: string;
  addrs: string[];
  config?: string;
  token: string;
  tls: string;
  name: string;
  broker: number;
  ticket: number;
  watch: number;
  call: number;
  key: string;
  keys?: string[];
  limit?: number | null;
  pool?: boolean;
  weight?: number | null;
  wait_ms: number;
  lease_ms: number | null;
  budget_ms: number;
  timeout_ms: number;
  shared?: boolean;
  allow_other_limits?: boolean;
  auto_extend?: boolean;
  confirm_release?: boolean;
  max_waiting?: number;
  note?: string;
  inside?: number;
  ca_pem?: string;
  hook?: "throw" | "block";
  hold_ms: number;
  once: number;
  lead: number;
  term: number;
  fail: boolean;
  drains?: "at_once" | "when_stopped";
}

class Registry<T> extends Map<number, T> {
  at(id: number): T {
    const found = this.get(id);
    if (found === undefined) throw new Error(`call ${id} created no such object`);
    return found;
  }
}

/** One run of a leader's work, which ends only when the scenario says so. */
interface Term {
  readonly token: bigint;
  readonly signal: AbortSignal;
  finish(fail: boolean): void;
}

/** A last save that timed out. Only its name tells it from a stop that the work has forwarded. */
const WORK_FAILED = new DOMException("the work failed", "TimeoutError");
const DROPPED = new Error("the call was dropped");
const FIELDS: Record<string, string> = {
  holdMs: "hold",
  waitMs: "wait",
  leaseMs: "lease",
  minWorkBudgetMs: "min_work_budget",
  maxWaiting: "max_waiting",
};
const brokers = new Registry<TicketBroker>();
const tickets = new Registry<{ ticket: Ticket; released: EventTarget }>();
const watches = new Registry<AsyncGenerator<KeyState, void>>();
/** Each election emits `term`, and keeps the terms that no call has reported. */
const elections = new Registry<{ started: EventEmitter; unreported: Term[] }>();
const terms = new Registry<Term>();
const runs = new Registry<Pick<Term, "finish"> & { ended: Promise<unknown> }>();
const running = new Map<number, AbortController>();

/** Node's own list of resources omits those that do not keep the process alive, as the library's do not. */
const resources = new Set<number>();
createHook({
  init: (id, type) => (type === "Timeout" || type === "TCPWRAP") && resources.add(id),
  destroy: (id) => resources.delete(id),
}).enable();

function keep(id: number, ticket: Ticket): object {
  tickets.set(id, { ticket, released: new EventTarget() });
  return { ...ticket.toJSON(), slot: ticket.slot ?? null, domain: ticket.domain ?? null };
}

function describePause(pause: Pause | undefined): object | null {
  return pause
    ? { key: pause.key, who: pause.who, reason: pause.reason, until_ms: pause.untilMs ?? 0 }
    : null;
}

function describe({ holders, inUse, waiting, blockedBy, pause, poolLimit }: KeyState): object {
  return {
    holders: holders.map(({ token, name, note, shared, slot, weight }) => ({
      token: String(token),
      name,
      note,
      shared,
      slot: slot ?? null,
      weight,
    })),
    in_use: inUse,
    waiting,
    blocked_by: blockedBy ?? null,
    pause: describePause(pause),
    pool_limit: poolLimit ?? null,
  };
}

async function lock(call: Call, signal: AbortSignal): Promise<object> {
  const broker = brokers.at(call.broker);
  const keys = call.keys ?? [call.key];
  const options = {
    waitMs: call.wait_ms,
    leaseMs: call.lease_ms ?? undefined,
    minWorkBudgetMs: call.budget_ms,
    autoExtend: call.auto_extend ?? false,
    confirmRelease: call.confirm_release,
    maxWaiting: call.max_waiting,
    note: call.note,
    inside: call.inside === undefined ? undefined : tickets.at(call.inside).ticket,
    signal,
    ...(typeof call.weight === "number" && { weight: call.weight }),
  };
  if (call.pool) return keep(call.id, await broker.semaphore(keys[0] ?? "", { ...options, limit: "pool" }));
  const locking =
    typeof call.limit === "number"
      ? broker.semaphore(keys[0] ?? "", {
          ...options,
          limit: call.limit,
          allowOtherLimits: call.allow_other_limits,
        })
      : broker.lock(keys, { ...options, shared: call.shared });
  return keep(call.id, await locking);
}

function hookOf(behaviour: Call["hook"]): (() => unknown) | undefined {
  let calls = 0;
  if (behaviour === "block") return () => calls++ === 0 && setTimeout(5000, undefined, { ref: false });
  if (behaviour === undefined) return undefined;
  return () => {
    throw new Error("the hook failed");
  };
}

function lead(call: Call, stop: AbortSignal): Promise<void> {
  const election = { started: new EventEmitter(), unreported: [] as Term[] };
  elections.set(call.id, election);
  return brokers
    .at(call.broker)
    .lead(call.key, { leaseMs: call.lease_ms ?? undefined, signal: stop }, async ({ token }, signal) => {
      if (call.drains === "when_stopped") await once(signal, "abort");
      if (call.drains) await brokers.at(call.broker).drain(200_000);
      await new Promise<void>((resolve, reject) => {
        election.unreported.push({
          token,
          signal,
          finish: (fail) => (fail ? reject(WORK_FAILED) : resolve()),
        });
        election.started.emit("term");
      });
    });
}

/** Answers as soon as the work has started. */
function runOnce(call: Call, signal: AbortSignal): Promise<object> {
  const options = { holdMs: call.hold_ms, leaseMs: call.lease_ms ?? undefined, signal };
  return new Promise((answer, refuse) => {
    const ended: Promise<object> = brokers.at(call.broker).once(call.key, options, ({ token }) => {
      answer({ ran: true, token: String(token) });
      return new Promise<void>((resolve, reject) => {
        runs.set(call.id, { ended, finish: (fail) => (fail ? reject(WORK_FAILED) : resolve()) });
      });
    });
    ended.then(answer, refuse);
  });
}

async function closeAll(): Promise<void> {
  const closing = Array.from(brokers.values(), (broker) => broker.close());
  const unreported = [...elections.values()].flatMap((election) => election.unreported);
  for (const term of [...terms.values(), ...unreported, ...runs.values()]) term.finish(false);
  await Promise.all(closing);
}

const handlers: Record<string, (call: Call, signal: AbortSignal) => unknown> = {
  async connect({ id, config, addrs, token, tls, name, ca_pem: ca, hook }) {
    const options = { name, logger: new console.Console(process.stderr), onEvent: hookOf(hook) };
    const mode = ca === undefined ? (isTlsWord(tls) ? tls : { caFile: tls }) : { ca };
    const broker =
      config === undefined
        ? new TicketBroker({ ...options, addrs, token, tls: mode })
        : await TicketBroker.fromConfig({ ...options, path: config });
    brokers.set(id, broker);
  },
  async wait_ready(call, signal) {
    try {
      await brokers.at(call.broker).waitReady({ timeoutMs: call.timeout_ms, signal });
      return { ready: true };
    } catch (error) {
      if (error instanceof TicketError && ["not_connected", "io"].includes(error.kind)) {
        return { ready: false };
      }
      throw error;
    }
  },
  acquire: lock,
  lock,
  inspect: async (call, signal) => describe(await brokers.at(call.broker).inspect(call.key, { signal })),
  watch: (call) => void watches.set(call.id, brokers.at(call.broker).watch(call.key)),
  next: async (call) => describe((await watches.at(call.watch).next()).value as KeyState),
  adopt: async (call, signal) =>
    keep(call.id, await brokers.at(call.broker).adopt(call.key, BigInt(call.token), { signal })),
  drop: (call) => running.get(call.call)?.abort(DROPPED),
  async release(call, signal) {
    const { ticket, released } = tickets.at(call.ticket);
    const result = await ticket.release({ signal });
    released.dispatchEvent(new Event("released"));
    return { released: result };
  },
  extend: async (call, signal) => ({
    extended: await tickets.at(call.ticket).ticket.extend({ leaseMs: call.lease_ms ?? undefined, signal }),
  }),
  async abandon(call) {
    const { ticket } = tickets.at(call.ticket);
    tickets.delete(call.ticket);
    await ticket.release({ confirm: false });
  },
  remaining: (call) => ({ seconds: tickets.at(call.ticket).ticket.remainingMs / 1000 }),
  lost: (call) => ({ lost: tickets.at(call.ticket).ticket.lost }),
  async wait_lost(call) {
    const { ticket, released } = tickets.at(call.ticket);
    await new Promise<unknown>((resolve) => {
      if (ticket.remainingMs === 0) resolve(undefined);
      ticket.signal.addEventListener("abort", resolve);
      released.addEventListener("released", resolve);
    });
    return { lost: ticket.signal.aborted };
  },
  once: runOnce,
  async end_once(call) {
    const { finish, ended } = runs.at(call.once);
    finish(call.fail);
    assert.deepEqual(await ended, { ran: true, value: undefined });
  },
  lead,
  async term(call) {
    const { started, unreported } = elections.at(call.lead);
    while (unreported.length === 0) await once(started, "term");
    const term = unreported.shift() as Term;
    terms.set(call.id, term);
    return { token: String(term.token) };
  },
  async wait_stop(call) {
    const { signal } = terms.at(call.term);
    if (!signal.aborted) await once(signal, "abort");
  },
  finish: (call) => terms.at(call.term).finish(call.fail),
  drain: async (call) => ({ drained: await brokers.at(call.broker).drain(call.timeout_ms) }),
  close: (call) => brokers.at(call.broker).close(),
  leave: (call) => void brokers.at(call.broker).close(),
  return() {
    brokers.clear();
    process.stdin.destroy();
  },
  async tasks() {
    // A socket is freed at the end of one turn of the loop, and reported in the next.
    for (let turn = 0; turn < 3; turn++) await setImmediate();
    return { tasks: resources.size };
  },
};

function failure(error: unknown): object {
  if (error instanceof InvalidInputError) {
    const field = FIELDS[error.field] ?? error.field;
    return {
      error: error.kind,
      message: error.message.replace(error.field, field),
      field,
      value: error.value,
      range: error.range,
    };
  }
  if ([error, Object(error).cause].includes(WORK_FAILED)) return { error: "work", message: String(error) };
  if (error instanceof TicketError) {
    const { kind, message, unavailable, pause } = error;
    return { error: kind, message, unavailable, ...(pause && { pause: describePause(pause) }) };
  }
  return { error: error === DROPPED ? "dropped" : "driver", message: String(error) };
}

function write(message: object): void {
  process.stdout.write(`${JSON.stringify(message)}\n`);
}

async function run(call: Call): Promise<void> {
  const controller = new AbortController();
  running.set(call.id, controller);
  try {
    const handler = handlers[call.do];
    if (!handler) throw new Error(`unknown call ${call.do}`);
    write({ id: call.id, ok: (await handler(call, controller.signal)) ?? {} });
  } catch (error) {
    write({ id: call.id, ...failure(error) });
  } finally {
    running.delete(call.id);
  }
}

// Without a reader, each report of the broken pipe would cause the next.
process.stdout.on("error", () => process.exit(1));
process.on("uncaughtException", (error) => write({ fault: error.stack }));
process.on("warning", (warning) => write({ fault: warning.stack }));
createInterface({ input: process.stdin })
  .on("line", (line) => run(JSON.parse(line)))
  .on("close", closeAll);
write({ ready: true, library: "typescript", protocol: 2 });
