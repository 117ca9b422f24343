import type { Client } from "./client.js";
import { Backoff } from "./core/backoff.js";
import { withControls } from "./core/controls.js";
import type { Inspected } from "./core/decoder.js";
import { brokerClosed, LeaseLostError, malformed, quote, TicketError } from "./core/errors.js";
import { AT_ONCE, EXCLUSIVE, LEASE_S_MAX, SHARED } from "./core/frames.js";
import type { KeyState } from "./core/state.js";
import { type Plan, RETRY_MS, type Success } from "./retrier.js";
import { keepProcessAlive, letProcessExit } from "./runtime/alarms.js";
import { now } from "./runtime/clock.js";
import { randomId } from "./runtime/ids.js";
import { Reporter } from "./runtime/telemetry.js";
import { onAbort, sleep } from "./runtime/waiting.js";
import { type Terms, Ticket } from "./ticket.js";

/** The leader answers a watch after ten seconds at the latest. */
const POLL_MS = 15_000;

function send(client: Client, plan: Omit<Plan, "settle">, signal: AbortSignal | undefined): Promise<Success> {
  return new Promise((resolve, reject) => {
    signal?.throwIfAborted();
    if (client.closed) throw brokerClosed();
    const retry = client.retrier.submit({
      ...plan,
      settle(result) {
        unsubscribe();
        if (result instanceof TicketError) reject(result);
        else resolve(result);
      },
    });
    const unsubscribe = onAbort(signal, () => {
      unsubscribe();
      retry.abandon();
      reject(signal?.reason);
    });
  });
}

interface Query {
  readonly version?: bigint;
  readonly token?: bigint;
  readonly withinMs?: number;
  readonly signal?: AbortSignal | undefined;
}

export async function inspect(client: Client, key: string, query: Query): Promise<KeyState> {
  const { state, explained } = await ask(client, key, query);
  return withControls(state, explained);
}

async function ask(client: Client, key: string, query: Query): Promise<Inspected> {
  const { version = AT_ONCE, token = 0n, withinMs = RETRY_MS, signal } = query;
  const request = { op: "inspect", id: randomId(), key, version, token } as const;
  const patience = version === AT_ONCE ? {} : { attemptMs: () => POLL_MS };
  const { answer } = await send(
    client,
    { request, domain: undefined, until: now() + withinMs, optional: withinMs < RETRY_MS, ...patience },
    signal,
  );
  if (answer.type === "state") return answer;
  throw new TicketError(
    "busy",
    `cannot inspect ${quote(key)}: the leader has too many inspections; try again later`,
  );
}

export async function* watch(
  client: Client,
  key: string,
  since: bigint | undefined,
  signal: AbortSignal | undefined,
): AsyncGenerator<KeyState, void, undefined> {
  const backoff = new Backoff(100, 3200);
  let version = since ?? AT_ONCE;
  for (;;) {
    let state: KeyState;
    try {
      state = await inspect(client, key, { version, withinMs: Infinity, signal });
    } catch (error) {
      if (signal?.aborted || !(error instanceof TicketError && error.kind === "busy")) throw error;
      keepProcessAlive();
      await sleep(backoff.next(), signal).finally(letProcessExit);
      continue;
    }
    backoff.reset();
    if (state.version === version) continue;
    version = state.version;
    yield state;
  }
}

export interface Adoption extends Pick<Terms, "autoExtendMs" | "confirmRelease"> {
  readonly leaseS: number | undefined;
  readonly signal: AbortSignal | undefined;
}

export async function adopt(client: Client, key: string, token: bigint, adoption: Adoption): Promise<Ticket> {
  const ended = () => new LeaseLostError(key, token, "the grant ended before it was adopted");
  const { signal } = adoption;
  signal?.throwIfAborted();
  if (client.closing) throw brokerClosed();
  const found = await ask(client, key, { token, signal });
  const holder = found.state.holders.find((each) => each.token === token);
  if (!holder) throw ended();
  const slots = holder.slot !== undefined && holder.weight === 1 ? [holder.slot] : found.slots;
  if (holder.slot !== undefined && slots.length !== holder.weight)
    throw malformed("a grant without all its slots");
  const { domain } = client.cluster;
  const leaseS = Math.min(LEASE_S_MAX, Math.max(adoption.leaseS ?? 1, holder.leaseMs / 1000));
  // Only an extension bounds the lease on this process's clock.
  const { leaseEnd } = await send(
    client,
    { request: { op: "extend", id: token, key, leaseS }, domain },
    signal,
  );
  if (client.closing) throw brokerClosed();
  if (leaseEnd <= now() || domain !== client.cluster.domain) throw ended();
  const [first = key, ...rest] = holder.keys;
  const limit = holder.shared ? SHARED : (holder.limit ?? EXCLUSIVE);
  const terms: Terms = { ...adoption, keys: [first, ...rest], limit, leaseS };
  return new Ticket(client, new Reporter(client.telemetry, terms.keys, holder.weight), terms, {
    token,
    slots,
    domain,
    end: leaseEnd,
  });
}
