package ticketingtest_test

import (
	"errors"
	"os"
	"testing"
	"testing/synctest"

	"ticketing"
	"ticketing/ticketingtest"
)

func TestANodeWorksWithTheDateInThePast(t *testing.T) {
	if os.Getenv(variable) == "" {
		t.Skip(variable + " is not set")
	}
	synctest.Test(t, func(t *testing.T) {
		node := ticketingtest.Start(t)
		ticket := must(node.Broker.Lock(t.Context(), t.Name()))
		node.Expire(t, t.Name())
		if err := ticket.Release(t.Context()); !errors.Is(err, ticketing.ErrLeaseLost) {
			t.Errorf("got %v", err)
		}
	})
}
