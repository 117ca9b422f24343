import dns from "node:dns/promises";
import { isIP } from "node:net";
import { messageOf, TicketError } from "../core/errors.js";
import { within } from "../runtime/waiting.js";

const LOOKUP_MS = 20_000;
const FRESH_ANSWER_MS = 250;

/** Resolves one host for successive dials. */
export class Resolver {
  #answer: string[] | undefined;
  /** A look-up occupies a thread and cannot be cancelled, so dials share the running one. */
  #running: Promise<string[]> | undefined;
  #turn = 0;

  constructor(private readonly host: string) {}

  /** Returns the host's IP addresses. Each call begins at the next one. */
  async resolve(): Promise<string[]> {
    if (isIP(this.host)) return [this.host];
    const ips = await this.#lookUp();
    const first = this.#turn++ % ips.length;
    return [...ips.slice(first), ...ips.slice(0, first)];
  }

  async #lookUp(): Promise<string[]> {
    this.#running ??= dns
      .lookup(this.host, { all: true })
      .then((found) => {
        // Sorted, because a name server that rotates its answer would cancel out the rotation here.
        this.#answer = [...new Set(found.map(({ address }) => address))].sort();
        return this.#answer;
      })
      .finally(() => {
        this.#running = undefined;
      });
    try {
      return await within(this.#answer ? FRESH_ANSWER_MS : LOOKUP_MS, this.#running, () => {
        throw new Error(`no answer in ${LOOKUP_MS / 1000} s`);
      });
    } catch (cause) {
      if (this.#answer) return this.#answer;
      throw new TicketError("not_connected", `the name look-up of ${this.host} failed: ${messageOf(cause)}`, {
        cause,
      });
    }
  }
}
