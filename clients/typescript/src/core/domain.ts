/** One lifetime of a cluster, from its bootstrap to the loss of its quorum. */
export interface Domain {
  /** As in the banner: the first token and the id. */
  readonly text: string;
  readonly firstToken: bigint;
  readonly standalone: boolean;
}

const FUTURE_MS_MAX = 60 * 86_400_000;

/** A first token encodes its creation time. Following one from the far future would push fencing marks out of reach. */
export function isFarAhead(domain: Domain, wallMs: number): boolean {
  return Number(domain.firstToken >> 20n) * 1000 > wallMs + FUTURE_MS_MAX;
}

/** Decides what to do when a node of the `offered` domain names a leader. */
export function judgeDomain(
  followed: Domain | undefined,
  offered: Domain,
): "same" | "follow" | "ignore" | "refuse" {
  if (!followed) return "follow";
  if (followed.text === offered.text) return "same";
  if (followed.standalone !== offered.standalone) return followed.standalone ? "follow" : "ignore";
  if (followed.firstToken === offered.firstToken) return "refuse";
  return offered.firstToken > followed.firstToken ? "follow" : "ignore";
}
