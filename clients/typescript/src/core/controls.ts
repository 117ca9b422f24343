/** The leader's explanations of a reply, which come from the operator's pools and pauses, and from client tokens. */

import { isoTime } from "../runtime/host.js";
import { LockTimeoutError, quote, TicketError } from "./errors.js";
import { withJson } from "./json.js";
import type { KeyState, Pause } from "./state.js";

const CAUSES = ["paused", "pool", "pool_too_small", "over_quota", "out_of_scope"] as const;

export type Cause = (typeof CAUSES)[number];

/** The fields of `Z`. `design/wire-protocol.md` says what they mean for each cause. */
export interface Details {
  readonly key: string;
  readonly number: number;
  readonly who: string;
  readonly reason: string;
}

/** The explanations that preceded one reply. */
export type Explained = { readonly [Each in Cause]?: Details };

export function isCause(text: string): text is Cause {
  return CAUSES.includes(text as Cause);
}

export function pauseOf({ key, number, who, reason }: Details): Pause {
  return { key, who, reason, untilMs: number || undefined };
}

function byWhomAndWhy({ who, reason }: Pause | Details): string {
  return `${who && ` by ${who}`}${reason && `: ${reason}`}`;
}

export function pausedError(kind: "timeout" | "busy", pause: Pause): TicketError {
  const until = pause.untilMs === undefined ? "" : ` (until ${isoTime(pause.untilMs)})`;
  const message = `cannot lock: '${pause.key}' is paused${byWhomAndWhy(pause)}${until}; try again after the pause`;
  return kind === "timeout"
    ? new LockTimeoutError(message, undefined, { pause })
    : new TicketError(kind, message, { pause });
}

/** Returns the error for a `B` whose cause is known, and which therefore shows no outage. */
export function explainedRefusal(explained: Explained | undefined, weight: number): TicketError | undefined {
  const { paused, pool_too_small: small, over_quota: quota } = explained ?? {};
  if (paused) return pausedError("busy", pauseOf(paused));
  if (small) {
    const disabled = byWhomAndWhy(small) && `; a slot was disabled${byWhomAndWhy(small)}`;
    return new TicketError(
      "busy",
      `the pool '${small.key}' has only ${small.number} permits in service for this call, which needs ${weight}` +
        `${disabled}; use a lower weight, or ask the operator for more permits`,
    );
  }
  if (!quota) return undefined;
  return new TicketError(
    "denied",
    `the weight ${weight} is above the client token's quota of ${quota.number} permits, so no retry can succeed; ` +
      "use a lower weight, or ask the operator to raise --max-held",
  );
}

export function denied(keys: readonly string[], explained: Explained | undefined): TicketError {
  const scope = explained?.out_of_scope;
  const prefixes = scope?.reason ? scope.reason.split(" ") : [];
  const more = (scope?.number ?? 0) - prefixes.length;
  const listed = prefixes.length > 0 ? ` (${prefixes.join(", ")}${more > 0 ? ` and ${more} more` : ""})` : "";
  return new TicketError(
    "denied",
    `access to ${keys.map(quote).join(", ")} was denied: a key is outside the client token's prefixes${listed}; ` +
      "use another key, or ask the cluster's operator to widen the token",
  );
}

export function withControls(state: KeyState, explained: Explained | undefined): KeyState {
  const { paused, pool } = explained ?? {};
  if (!paused && !pool) return state;
  return withJson({
    ...state,
    ...(paused && { pause: pauseOf(paused) }),
    ...(pool && { poolLimit: pool.number }),
  });
}
