import type { Keys } from "../broker.js";
import { checkFlag, checkKeys, checkLease, checkOptions, checkSlots, checkToken } from "../core/checks.js";
import { EXCLUSIVE, SHARED } from "../core/frames.js";
import { extensionEnd } from "../core/lease.js";
import { DEFAULT_MS } from "../demand.js";
import type { Plan } from "../retrier.js";
import { now } from "../runtime/clock.js";
import { Reporter, Telemetry } from "../runtime/telemetry.js";
import { OpenSet } from "../runtime/waiting.js";
import { type Issuer, type Submitted, Ticket } from "../ticket.js";

export interface FakeTicketOptions {
  /** The fencing token. Default: higher than that of every earlier fake ticket with a default token. */
  readonly token?: bigint | undefined;
  /** A permit's number. */
  readonly slot?: number | undefined;
  /** The numbers of a weighted grant's permits. Default: `slot` alone. */
  readonly slots?: readonly number[] | undefined;
  /** Default: false. */
  readonly shared?: boolean | undefined;
}

export interface FakeTicket extends Ticket {
  /** Loses the lease now, so that `lost` is true and `signal` aborts. It does nothing after the release. */
  lose(): void;
}

let lastToken = 0n;

/**
 * Returns a real `Ticket` without a cluster, for a unit test. It stays held until it is released or `lose()` is called.
 * It locks nothing, so use `startTestNode` to test exclusion.
 */
export function fakeTicket(keys: Keys, options: FakeTicketOptions = {}): FakeTicket {
  checkOptions(options, ["token", "slot", "slots", "shared"]);
  const terms = {
    keys: checkKeys(keys),
    limit: checkFlag("shared", options.shared, false) ? SHARED : EXCLUSIVE,
    leaseS: checkLease(DEFAULT_MS),
    autoExtendMs: Infinity,
    confirmRelease: true,
  };
  const token = checkToken(options.token ?? ++lastToken);
  const nothing = () => {};
  const issuer: Issuer = {
    closed: false,
    cluster: { domainObservers: new Set(), explain: () => "the ticket is fake", flush: nothing },
    retrier: { stopped: false, submit: confirm },
    addUnconfirmed: nothing,
    tickets: new OpenSet(),
  };
  const reporter = new Reporter(new Telemetry(undefined, undefined), terms.keys);
  const granted = { token, slots: checkSlots(options), domain: undefined, end: now() + DEFAULT_MS };
  return Object.assign(new Ticket(issuer, reporter, terms, granted), {
    lose() {
      for (const observer of issuer.cluster.domainObservers) observer("the test called lose()");
    },
  });
}

/** Answers every extension and release with success. */
function confirm({ request, settle }: Plan): Submitted {
  const { id, key } = request;
  const extending = request.op === "extend";
  const leaseEnd = extending ? extensionEnd(now(), request.leaseS * 1000) : 0;
  Promise.resolve().then(() =>
    settle({ answer: { type: extending ? "extended" : "released", id, key }, leaseEnd, repeated: false }),
  );
  return { done: true, abandon() {}, isOn: () => false };
}
