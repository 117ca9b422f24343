import { TicketError } from "./errors.js";

/**
 * Decides whether the cluster refuses a broker that has no open session.
 * A minority proves nothing, because a node may have missed a rotation.
 *
 * @param failures The last failure of each configured address, if it has one.
 */
export function refusal(failures: ReadonlyMap<string, TicketError | undefined>): TicketError | undefined {
  const failed = [...failures].filter((entry): entry is [string, TicketError] => entry[1] !== undefined);
  // Nodes with expired certificates still vote, so an address that has not failed yet may lead.
  const counted = failed.length < failures.size ? failed.filter(([, error]) => !hasExpired(error)) : failed;
  const permanent = counted.filter(([, error]) => error.kind !== "not_connected");
  const rejected = permanent.filter(([, error]) => error.kind === "auth");
  const tokenRefused = rejected.length * 2 >= failures.size && failed.length === failures.size;
  if (permanent.length * 2 <= failures.size && !tokenRefused) return undefined;
  const [address, cause] = (rejected.length * 2 >= permanent.length ? rejected[0] : undefined) ??
    permanent.find(([, error]) => error.kind !== "auth") ?? ["", undefined];
  return (
    cause && new TicketError(cause.kind, `cannot use the cluster at ${address}: ${cause.message}`, { cause })
  );
}

function hasExpired({ cause }: TicketError): boolean {
  return (cause as { code?: unknown } | undefined)?.code === "CERT_HAS_EXPIRED";
}
