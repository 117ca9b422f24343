package ticketingtest_test

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"ticketing"
	"ticketing/ticketingtest"
)

func ownNode(t *testing.T) *ticketingtest.Node {
	t.Setenv(variable, "")
	return ticketingtest.Start(t)
}

func TestAPoolHasTheLimitThatTheTestSets(t *testing.T) {
	node, ctx, pool := ownNode(t), t.Context(), ticketing.Pool()
	if _, err := node.Broker.Lock(ctx, "gpu", pool); !errors.Is(err, ticketing.ErrConflict) {
		t.Errorf("without a pool: %v", err)
	}
	node.SetPool(t, "gpu", 2)
	if slots := must(node.Broker.Lock(ctx, "gpu", pool, ticketing.Weight(2))).Slots(); !slices.Equal(slots, []int{0, 1}) {
		t.Errorf("got the slots %v", slots)
	}
	node.SetPool(t, "gpu", 3)
	_, err := node.Broker.TryLock(ctx, "gpu", pool, ticketing.Weight(2))
	if !errors.Is(err, ticketing.ErrTimeout) || !strings.Contains(err.Error(), "2 of 3 permits are in use") {
		t.Errorf("in a full pool: %v", err)
	}
	for _, other := range []ticketing.Option{ticketing.Semaphore(3), ticketing.Shared()} {
		if _, err := node.Broker.Lock(ctx, "gpu", pool, other); !errors.Is(err, ticketing.ErrInvalidInput) {
			t.Errorf("with two kinds of lock: %v", err)
		}
	}
	expectFailure(t, "limit", func(t testing.TB) { node.SetPool(t, "gpu", 0) })
}

func TestAPauseNamesItsReasonAndEndsNoElection(t *testing.T) {
	node := ownNode(t)
	node.Pause(t, "report", "incident")
	ctx, cancel := context.WithTimeout(t.Context(), time.Second)
	defer cancel()
	_, err := node.Broker.Lock(ctx, "report")
	failure, _ := errors.AsType[*ticketing.Error](err)
	if !errors.Is(err, context.DeadlineExceeded) || failure.Pause == nil || failure.Pause.Reason != "incident" {
		t.Fatalf("got %v", err)
	}

	failed, elected := make(chan struct{}, 100), make(chan error, 1)
	candidate := node.NewBroker(t, ticketing.WithEvents(func(event ticketing.Event) {
		if event.Kind == ticketing.EventFailed {
			failed <- struct{}{}
		}
	}))
	go func() {
		work := func(context.Context, *ticketing.Ticket) error { return nil }
		elected <- candidate.Lead(t.Context(), "report", work, ticketing.MaxWait(100*time.Millisecond))
	}()
	<-failed
	node.Resume(t, "report")
	if err := <-elected; err != nil {
		t.Errorf("the election ended with %v", err)
	}
}

func TestAFakeTicketCanBelongToAPool(t *testing.T) {
	ticket := ticketingtest.NewTicket(t, "gpu", 7, ticketing.Pool(), ticketing.Weight(2))
	if !slices.Equal(ticket.Slots(), []int{0, 1}) {
		t.Errorf("got the slots %v", ticket.Slots())
	}
}
