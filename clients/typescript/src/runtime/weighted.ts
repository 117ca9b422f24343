/** Remembers this thread's weighted grants, so that fencing can refuse a copy of a ticket that has dropped its slots. */

interface Identity {
  readonly keys: readonly string[];
  readonly token: bigint;
}

const tickets = new Map<string, WeakRef<Identity>>();
const collected = new FinalizationRegistry<string>((id) => tickets.get(id)?.deref() || tickets.delete(id));

function idOf({ keys, token }: Identity): string {
  return `${keys[0]} ${token}`;
}

/** The entry lasts as long as the ticket, because a stale copy must be refused too. */
export function noteWeighted(ticket: Identity): void {
  tickets.set(idOf(ticket), new WeakRef(ticket));
  collected.register(ticket, idOf(ticket));
}

export function isWeighted(copy: Identity): boolean {
  return tickets.has(idOf(copy));
}
