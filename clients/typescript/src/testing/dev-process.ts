import { spawn } from "node:child_process";
import type { Socket } from "node:net";
import { createInterface } from "node:readline";
import { keepProcessAlive, letProcessExit } from "../runtime/alarms.js";
import { within } from "../runtime/waiting.js";

const REPLY_MS = 60_000;
const EXIT_MS = 10_000;
const STDERR_CHARS_MAX = 4000;
const REMEDY =
  "Install the server with `uv tool install PATH` or `pipx install PATH`, where PATH is a checkout or the " +
  "ticketing_server wheel (Linux or macOS), or set TICKETING_TEST_CONFIG to the client.toml of a running node. " +
  "See docs/guides/testing.md.";

export type Request =
  | { readonly command: "stop" | "start" }
  | { readonly command: "set_pool"; readonly name: string; readonly limit: number }
  | { readonly command: "pause"; readonly key: string; readonly reason: string }
  | { readonly command: "resume"; readonly key: string };

interface Reply {
  readonly config?: string;
  readonly error?: { readonly message: string };
}

/** A `ticketing dev` process with one node. It removes the node when its input closes, so it cannot outlive this process. */
export class DevProcess {
  // Jest gives a test its own copy of the environment.
  readonly #child = spawn("ticketing", ["dev", "--nodes", "1", "--json", "--control-stdin"], {
    env: process.env,
  });
  readonly #lines = createInterface({ input: this.#child.stdout })[Symbol.asyncIterator]();
  /** Resolves to the reason why the process is gone. */
  readonly #gone: Promise<string>;
  #lastCommand: Promise<unknown> = Promise.resolve();

  constructor() {
    const child = this.#child;
    let stderr = "";
    child.stderr.setEncoding("utf8").on("data", (text: string) => {
      stderr = (stderr + text).slice(-STDERR_CHARS_MAX);
    });
    // A write to a dead process fails, and the missing reply reports that.
    child.stdin.on("error", () => {});
    this.#gone = new Promise((resolve) => {
      child.on("error", (error: NodeJS.ErrnoException) =>
        resolve(error.code === "ENOENT" ? "the `ticketing` command is not on PATH" : error.message),
      );
      child.on("close", (code, signal) =>
        resolve(`\`ticketing dev\` exited (${signal ?? code}): ${stderr.trim()}`),
      );
    });
    // A test that forgets to close the node must still end. In Bun, some pipes have no `unref`.
    for (const handle of [child, ...(child.stdio as unknown as Socket[])]) handle.unref?.();
  }

  /** Resolves to the path of the node's `client.toml` once the node serves. */
  async ready(): Promise<string> {
    const { config } = await this.#read((problem) => `cannot start a test node: ${problem}. ${REMEDY}`);
    return String(config);
  }

  /** Commands run one at a time, in the order of the calls. */
  command(request: Request, action: string): Promise<unknown> {
    const send = () => {
      this.#child.stdin.write(`${JSON.stringify(request)}\n`);
      return this.#read((problem) => `cannot ${action} the test node: ${problem}`);
    };
    this.#lastCommand = this.#lastCommand.then(send, send);
    return this.#lastCommand;
  }

  async close(): Promise<void> {
    this.#child.stdin.end();
    await waitFor<unknown>(EXIT_MS, this.#gone, () => this.#child.kill("SIGKILL"));
  }

  async #read(explain: (problem: string) => string): Promise<Reply> {
    const line = this.#lines.next().then(async ({ done, value }) => {
      if (done) throw new Error(explain(await this.#gone));
      return value;
    });
    const text = await waitFor(REPLY_MS, line, () => {
      throw new Error(explain(`\`ticketing dev\` did not answer in ${REPLY_MS / 1000} s`));
    });
    const reply: Reply = JSON.parse(text);
    if (reply.error) throw new Error(explain(reply.error.message));
    return reply;
  }
}

function waitFor<T>(ms: number, promise: Promise<T>, late: () => T): Promise<T> {
  keepProcessAlive();
  return within(ms, promise, late).finally(letProcessExit);
}
