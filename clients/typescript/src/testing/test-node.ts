/// <reference lib="esnext.disposable" preserve="true" />

import { TicketBroker } from "../broker.js";
import { messageOf, quote, TicketError } from "../core/errors.js";
import { findConfig } from "../net/config.js";
import type { ConnectionSettings } from "../net/settings.js";
import type { BrokerOptions } from "../options.js";
import { DevProcess, type Request } from "./dev-process.js";

const VARIABLE = "TICKETING_TEST_CONFIG";
const CONNECT_MS = 10_000;

export type TestBrokerOptions = Omit<BrokerOptions, keyof ConnectionSettings>;

/** A real node for tests. */
export interface TestNode extends AsyncDisposable {
  /** A connected broker. */
  readonly broker: TicketBroker;
  /** The path of the node's `client.toml`, for `TicketBroker.fromConfig` or a child process's `TICKETING_CONFIG`. */
  readonly config: string;
  /** The node's addresses, client token and TLS mode. */
  readonly settings: ConnectionSettings;
  /** True if `TICKETING_TEST_CONFIG` named the node. `stop`, `start`, `setPool`, `pause` and `resume` then fail. */
  readonly external: boolean;
  /** Connects another broker, which `close` closes too. */
  newBroker(options?: TestBrokerOptions): Promise<TicketBroker>;
  /**
   * Ends the oldest lease on a key, and resolves to its fencing token. The holder finds out at its next extension or
   * release, so call `ticket.extend()` to abort its signal now. Rejects if nobody holds the key.
   */
  expire(key: string): Promise<bigint>;
  /** Creates a pool or changes its limit, as `ticketing pool set` does. */
  setPool(name: string, limit: number): Promise<void>;
  /** Pauses a key until `resume`, as `ticketing locks pause` does. The reason must not be empty. */
  pause(key: string, reason: string): Promise<void>;
  /** Ends the pause of a key. */
  resume(key: string): Promise<void>;
  /** Stops the node, so that calls fail with `unavailable`. */
  stop(): Promise<void>;
  /** Starts the node again at the same address, and waits until its brokers have reconnected. */
  start(): Promise<void>;
  /** Closes the brokers. It also removes the node and its directory, unless the node is external. */
  close(): Promise<void>;
}

/**
 * Starts a temporary node with the `ticketing` command, or connects to the one that `TICKETING_TEST_CONFIG` names.
 * It ignores the other `TICKETING_*` variables, so that a test cannot reach a real cluster by accident.
 *
 * @throws Error The command is missing or has failed, or the named node is unreachable.
 */
export async function startTestNode(): Promise<TestNode> {
  const named = process.env[VARIABLE];
  const dev = named ? undefined : new DevProcess();
  const brokers: TicketBroker[] = [];
  const close = async () => {
    await Promise.all(brokers.map((broker) => broker.close()));
    await dev?.close();
  };
  const command = async (request: Request, action = "stop or start") => {
    if (!dev) {
      throw new Error(
        `cannot ${action} the node that ${VARIABLE} names, because this test did not start it. ` +
          "Unset the variable, or skip this test.",
      );
    }
    await dev.command(request, action);
  };

  try {
    const config = (await dev?.ready()) ?? String(named);
    const { addrs, token, tls } = await (await findConfig(config, {}, {}))();
    const settings = { addrs, token, tls };
    const newBroker = async (options?: TestBrokerOptions) => {
      // From a date that the test has set in the past, the node seems to be in the future.
      const broker = new TicketBroker({ allowFutureDomain: true, ...options, ...settings });
      brokers.push(broker);
      await broker.waitReady({ timeoutMs: CONNECT_MS });
      return broker;
    };
    // `expire` has its own broker, because the test may close the other.
    const [broker, operator] = await Promise.all([newBroker(), newBroker()]);
    return {
      broker,
      config,
      settings,
      external: !dev,
      newBroker,
      expire: (key) => expire(operator, key),
      setPool: (name, limit) => command({ command: "set_pool", name, limit }, "set a pool on"),
      pause: (key, reason) => command({ command: "pause", key, reason }, "pause a key on"),
      resume: (key) => command({ command: "resume", key }, "resume a key on"),
      stop: () => command({ command: "stop" }),
      async start() {
        await command({ command: "start" });
        await Promise.all(brokers.map(reconnected));
      },
      close,
      [Symbol.asyncDispose]: close,
    };
  } catch (cause) {
    await close();
    if (dev) throw cause;
    const problem = `cannot reach the node that ${VARIABLE} names (${named}): ${messageOf(cause)}`;
    throw new Error(`${problem}. Start it, or unset the variable.`, { cause });
  }
}

async function expire(broker: TicketBroker, key: string): Promise<bigint> {
  const [holder] = (await broker.inspect(key)).holders;
  if (!holder) throw new Error(`cannot expire ${quote(key)}: nobody holds it`);
  await (await broker.adopt(key, holder.token)).release();
  return holder.token;
}

async function reconnected(broker: TicketBroker): Promise<void> {
  await broker.waitReady().catch((error) => {
    if (!(error instanceof TicketError && error.kind === "closed")) throw error;
  });
}
