package ticketing_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"time"

	"ticketing"
)

func TestNodeLeaderStandsAgainIfItsWorkNoticesTheLossFirst(t *testing.T) {
	terms := 0
	err := connect(t).Lead(t.Context(), t.Name(), func(_ context.Context, ticket *ticketing.Ticket) error {
		if terms++; terms > 1 {
			return nil
		}
		revoke(t, ticket)
		return errors.New("stale token")
	}, ticketing.ConfirmRelease(false))
	if err != nil || terms != 2 {
		t.Errorf("got %v after %d terms", err, terms)
	}
}

func TestNodeCloseLetsALeaderRelease(t *testing.T) {
	broker, closed := connect(t), make(chan error)
	err := broker.Lead(t.Context(), t.Name(), func(ctx context.Context, _ *ticketing.Ticket) error {
		go func() { closed <- broker.Close() }()
		<-ctx.Done()
		return ctx.Err()
	})
	if must(t, receive(t, closed)); !errors.Is(err, ticketing.ErrClosed) || errors.Is(err, context.Canceled) {
		t.Errorf("got %v", err)
	}
	expectFree(t, connect(t), t.Name())
}

func TestNodeDrainKeepsTheErrorOfALeadersWork(t *testing.T) {
	broker, drained, failure := connect(t), make(chan error), errors.New("cannot flush")
	err := broker.Lead(t.Context(), t.Name(), func(ctx context.Context, ticket *ticketing.Ticket) error {
		go func() { drained <- broker.Drain(t.Context()) }()
		if <-ctx.Done(); !errors.Is(context.Cause(ctx), ticketing.ErrClosed) || !ticket.Held() {
			t.Errorf("the cause is %v, and Held is %v", context.Cause(ctx), ticket.Held())
		}
		return failure
	})
	if !errors.Is(err, ticketing.ErrClosed) || !errors.Is(err, failure) {
		t.Errorf("got %v", err)
	}
	must(t, receive(t, drained))
	expectFree(t, connect(t), t.Name())
}

// Invariant: every request to stop ends Lead, starts no further term, frees the key and keeps the work's failure.
func TestNodeEveryStopEndsAnElectionAndKeepsItsFailure(t *testing.T) {
	failure, observer := errors.New("cannot flush"), connect(t)
	endings := map[string]func(context.Context) error{
		"nil":     func(context.Context) error { return nil },
		"echo":    func(ctx context.Context) error { return fmt.Errorf("query: %w", ctx.Err()) },
		"cause":   context.Cause,
		"failure": func(context.Context) error { return failure },
		"both":    func(ctx context.Context) error { return fmt.Errorf("job: %w", errors.Join(ctx.Err(), failure)) },
	}
	for _, stop := range []string{"cancel", "drain", "both"} {
		for _, lease := range []string{"held", "revoked", "lost"} {
			for name, ending := range endings {
				t.Run(stop+"/"+lease+"/"+name, func(t *testing.T) {
					broker, terms := connect(t, ticketing.WithLogger(slog.New(slog.DiscardHandler))), 0
					ctx, cancel := context.WithCancel(t.Context())
					defer cancel()
					err := broker.Lead(ctx, t.Name(), func(ctx context.Context, ticket *ticketing.Ticket) error {
						if terms++; lease != "held" {
							revoke(t, ticket)
						}
						if lease == "lost" {
							ticket.Extend(ctx, time.Minute)
						}
						if stop != "cancel" {
							startDrain(t, broker, t.Context())
						}
						if stop != "drain" {
							cancel()
						}
						<-ctx.Done()
						return ending(ctx)
					})
					failed := name == "failure" || name == "both"
					if terms != 1 || errors.Is(err, failure) != failed ||
						stop == "drain" && (!errors.Is(err, ticketing.ErrClosed) || (errors.Unwrap(err) != nil) != failed) {
						t.Errorf("got %v after %d terms", err, terms)
					}
					if stop == "drain" && name == "echo" && !strings.Contains(err.Error(), "query: ") {
						t.Errorf("the work's error is missing from %q", err)
					}
					expectFree(t, observer, t.Name())
				})
			}
		}
	}
}

// startDrain returns once the broker refuses new locks.
func startDrain(t *testing.T, broker *ticketing.Broker, ctx context.Context) <-chan error {
	key := t.Name() + "/drain"
	blocker, result := lock(t, broker, key), make(chan error, 1)
	go func() { result <- broker.Drain(ctx) }()
	if _, err := broker.Lock(t.Context(), key); !errors.Is(err, ticketing.ErrClosed) {
		t.Fatalf("a waiter got %v", err)
	}
	must(t, blocker.Release(t.Context()))
	return result
}

func TestNodeNeitherCloseNorAShorterDrainCutsADrainShort(t *testing.T) {
	broker, others := connect(t), make(chan error, 2)
	ticket := lock(t, broker, t.Name())
	drained := startDrain(t, broker, t.Context())
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	go func() { others <- broker.Close() }()
	go func() { others <- broker.Drain(ended) }()
	if time.Sleep(200 * time.Millisecond); len(others) > 0 {
		t.Error("a call returned while the ticket was held")
	}
	must(t, errors.Join(ticket.Extend(t.Context(), time.Minute), ticket.Release(t.Context())))
	must(t, errors.Join(receive(t, drained), receive(t, others), receive(t, others)))
}

func TestNodeAHoldersCloseEndsWithTheDrainsContext(t *testing.T) {
	broker := connect(t)
	lock(t, broker, t.Name())
	ctx, cancel := context.WithCancel(t.Context())
	drained := startDrain(t, broker, ctx)
	time.AfterFunc(50*time.Millisecond, cancel)
	if must(t, broker.Close()); !errors.Is(receive(t, drained), ticketing.ErrTimeout) {
		t.Error("the drain did not report the held ticket")
	}
}

func TestNodeAHookMayCloseTheBroker(t *testing.T) {
	var broker *ticketing.Broker
	closed := make(chan error, 1)
	broker = connect(t, ticketing.WithLogger(slog.New(slog.DiscardHandler)), ticketing.WithEvents(func(e ticketing.Event) {
		if e.Kind == ticketing.EventEnded {
			closed <- broker.Close()
		}
	}))
	must(t, lock(t, broker, t.Name()).Release(t.Context()))
	must(t, receive(t, closed))
}

// An errgroup cancels its context with the first error of any member.
func TestNodeAStopIsNotMistakenForItsCause(t *testing.T) {
	broker, results := connect(t), make(chan error)
	for _, cause := range []error{ticketing.ErrUnavailable, ticketing.ErrBusy, ticketing.ErrNotConnected, ticketing.ErrClosed} {
		ctx, cancel := context.WithCancelCause(t.Context())
		cancel(cause)
		go func() {
			results <- broker.Lead(ctx, t.Name(), nil)
			for _, err := range broker.Watch(ctx, t.Name()) {
				results <- err
			}
		}()
		for range 2 {
			if err := receive(t, results); !errors.Is(err, context.Canceled) {
				t.Errorf("with the cause %v: got %v", cause, err)
			}
		}
	}
}

func TestNodeDrainWaitsForALeaderThatHasLostItsLease(t *testing.T) {
	broker := connect(t, ticketing.WithLogger(slog.New(slog.DiscardHandler)))
	err := broker.Lead(t.Context(), t.Name(), func(ctx context.Context, ticket *ticketing.Ticket) error {
		revoke(t, ticket)
		ticket.Extend(ctx, time.Minute)
		graceEnds := time.Now().Add(2 * time.Second) // From then on, the drain may end without this work.
		drained := startDrain(t, broker, t.Context())
		if time.Sleep(700 * time.Millisecond); len(drained) > 0 && time.Now().Before(graceEnds) {
			return errors.New("the drain ended before the work")
		}
		return nil
	})
	must(t, errors.Unwrap(err))
}

func TestNodeALeadersDrainWaitsForOtherTicketsAndKeepsItsLease(t *testing.T) {
	broker := connect(t)
	other := lock(t, broker, t.Name()+"/other")
	err := broker.Lead(t.Context(), t.Name(), func(_ context.Context, ticket *ticketing.Ticket) error {
		time.AfterFunc(100*time.Millisecond, func() { other.ReleaseNoWait() })
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		must(t, broker.Drain(ctx))
		cancel()
		expectFree(t, connect(t), other.Key())
		return errors.Join(broker.Close(), ticket.Extend(t.Context(), time.Minute))
	})
	must(t, errors.Unwrap(err))
	expectFree(t, connect(t), t.Name())
}

func TestNodeARefusedLockIsAFailureWhetherOrNotTheLeaderWrapsIt(t *testing.T) {
	for _, wrapped := range []bool{false, true} {
		broker := connect(t)
		err := broker.Lead(t.Context(), t.Name(), func(context.Context, *ticketing.Ticket) error {
			must(t, broker.Drain(t.Context()))
			_, err := broker.Lock(t.Context(), t.Name()+"/ledger")
			if wrapped {
				return fmt.Errorf("not saved: %w", err)
			}
			return err
		})
		if !errors.Is(err, ticketing.ErrClosed) || !errors.Is(errors.Unwrap(err), ticketing.ErrClosed) {
			t.Errorf("wrapped: %v, but Lead returned %v", wrapped, err)
		}
	}
}

func TestNodeADrainThatEndsALeadersWaitIsACleanStop(t *testing.T) {
	busy := lock(t, connect(t), t.Name()+"/busy")
	defer busy.ReleaseNoWait()
	for _, when := range []string{"waits with the term's context", "waits with another context", "asks again and again"} {
		asked := make(chan struct{}, 1)
		broker := connect(t, ticketing.WithLogger(slog.New(slog.DiscardHandler)), ticketing.WithEvents(func(e ticketing.Event) {
			if e.Kind == ticketing.EventAsked && e.Key == busy.Key() && len(asked) == 0 {
				asked <- struct{}{}
			}
		}))
		go func() { <-asked; broker.Drain(t.Context()) }()
		err := broker.Lead(t.Context(), t.Name(), func(ctx context.Context, _ *ticketing.Ticket) (err error) {
			switch when {
			case "waits with the term's context":
				_, err = broker.Lock(ctx, busy.Key())
			case "waits with another context":
				_, err = broker.Lock(t.Context(), busy.Key())
			default:
				for err = ticketing.ErrTimeout; errors.Is(err, ticketing.ErrTimeout); {
					_, err = broker.TryLock(ctx, busy.Key())
				}
			}
			return fmt.Errorf("order: %w", err)
		})
		if !errors.Is(err, ticketing.ErrClosed) || errors.Unwrap(err) != nil || !strings.Contains(err.Error(), "order: ") {
			t.Errorf("the leader %s, and Lead returned %v", when, err)
		}
	}
}

func TestNodeAnExcusedErrorIsLoggedBeforeLeadReturnsAlthoughTheBrokerHasClosed(t *testing.T) {
	for _, wrapped := range []bool{false, true} {
		var log strings.Builder
		broker, err := ticketing.FromConfig("", ticketing.WithLogger(slog.New(slog.NewTextHandler(&log, nil))))
		must(t, err)
		err = broker.Lead(t.Context(), fmt.Sprint(t.Name(), wrapped), func(ctx context.Context, _ *ticketing.Ticket) error {
			closed := make(chan error)
			go func() { closed <- broker.Close() }()
			if <-closed; wrapped {
				return fmt.Errorf("not saved: %w", ctx.Err())
			}
			return ctx.Err()
		})
		if errors.Unwrap(err) != nil || strings.Contains(log.String(), "stopped while the broker was closing") != wrapped {
			t.Errorf("wrapped: %v, but Lead returned %v and logged %q", wrapped, err, log.String())
		}
	}
}
