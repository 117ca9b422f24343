package ticketingtest

import (
	"testing"

	"ticketing"
	"ticketing/internal/testhook"
)

// NewTicket returns a held ticket for a unit test, without a node. It locks nothing. Its time stands still, so it
// ends only by Release, Detach or [Lose]. The options set its lease, and make it a reader's or a permit with slot 0.
// With ticketing.Weight(n), it has the slots from 0 to n minus 1.
func NewTicket(t testing.TB, key string, token uint64, options ...ticketing.Option) *ticketing.Ticket {
	t.Helper()
	return NewSetTicket(t, []string{key}, token, options...)
}

// NewSetTicket is like [NewTicket] for a set of keys.
func NewSetTicket(t testing.TB, keys []string, token uint64, options ...ticketing.Option) *ticketing.Ticket {
	t.Helper()
	ticket, err := testhook.NewTicket(keys, token, options)
	if err != nil {
		t.Fatalf("cannot make a ticket: %v", err)
	}
	return ticket.(*ticketing.Ticket)
}

// Lose ends a ticket from [NewTicket] as a lost lease: its context ends, and Err, Extend and Release return
// ticketing.ErrLeaseLost. For a ticket from a node, use [Node.Expire].
func Lose(t testing.TB, ticket *ticketing.Ticket) {
	t.Helper()
	if !testhook.Lose(ticket) {
		t.Fatalf("cannot lose the ticket for %q, because a node granted it; use Node.Expire", ticket.Key())
	}
}
