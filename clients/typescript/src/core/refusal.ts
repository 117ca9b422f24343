import { TicketError } from "./errors.js";

interface Failure {
  address: string;
  error: TicketError;
}

/**
 * Decides whether the cluster refuses a broker that has no open session. Its calls then fail instead of waiting.
 *
 * The cluster refuses it in two cases:
 * - More than half of the addresses fail in a way that a retry does not cure.
 * - Half of the addresses reject the token, and the others are down.
 *
 * Fewer prove nothing, because a single node may have missed a rotation.
 *
 * @param failures The last failure of each configured address, if it has one.
 * @returns The error for the broker's calls, or `undefined` if they should keep waiting.
 */
export function refusal(failures: ReadonlyMap<string, TicketError | undefined>): TicketError | undefined {
  const failed = [...failures].flatMap(([address, error]) => (error ? [{ address, error }] : []));
  const allFailed = failed.length === failures.size;
  const permanent = failed.filter(({ error }) => isPermanent(error, allFailed));
  const rejections = permanent.filter(({ error }) => error.kind === "auth");
  const others = permanent.filter(({ error }) => error.kind !== "auth");

  const mostFailPermanently = permanent.length * 2 > failures.size;
  if (mostFailPermanently) {
    const moreCommon = rejections.length >= others.length ? rejections : others;
    return refusedBy(moreCommon[0]);
  }

  const halfRejectTheToken = rejections.length * 2 === failures.size;
  if (halfRejectTheToken && allFailed) return refusedBy(rejections[0]);

  return undefined;
}

function isPermanent(error: TicketError, allFailed: boolean): boolean {
  // A node that is down can come back.
  if (error.kind === "not_connected") return false;
  // Nodes with expired certificates still vote, so an address that has not failed yet may lead.
  if (hasExpired(error)) return allFailed;
  return true;
}

function hasExpired({ cause }: TicketError): boolean {
  return (cause as { code?: unknown } | undefined)?.code === "CERT_HAS_EXPIRED";
}

function refusedBy(failure: Failure | undefined): TicketError | undefined {
  if (failure === undefined) return undefined;
  const { address, error } = failure;
  return new TicketError(error.kind, `cannot use the cluster at ${address}: ${error.message}`, {
    cause: error,
  });
}
