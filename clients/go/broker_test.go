package ticketing_test

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"log/slog"
	"os"
	"runtime"
	"strings"
	"sync"
	"testing"
	"time"
	"weak"

	"ticketing"
)

// TestMain points FromConfig at the temporary node that `make test-go` starts, and never at the user's cluster.
func TestMain(m *testing.M) {
	flag.Parse()
	for _, name := range []string{"TICKETING_ADDRS", "TICKETING_TOKEN", "TICKETING_TLS"} {
		os.Unsetenv(name)
	}
	config := os.Getenv("TICKETING_TEST_CONFIG")
	if os.Setenv("TICKETING_CONFIG", config); config == "" {
		fmt.Println("TICKETING_TEST_CONFIG is not set: skipping the examples and the tests that need a node")
		flag.Set("test.skip", "^(Example|TestNode)")
	}
	m.Run()
}

// patience only catches a hang.
const patience = time.Minute

func connect(t *testing.T, options ...ticketing.BrokerOption) *ticketing.Broker {
	broker, err := ticketing.FromConfig("", append(options, ticketing.WithName("test"))...)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { must(t, broker.Close()) })
	return broker
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func lock(t *testing.T, broker *ticketing.Broker, key string, options ...ticketing.Option) *ticketing.Ticket {
	t.Helper()
	ticket, err := broker.Lock(t.Context(), key, append(options, ticketing.MaxWait(patience))...)
	must(t, err)
	return ticket
}

func expectFree(t *testing.T, broker *ticketing.Broker, key string) {
	t.Helper()
	ticket, err := broker.TryLock(t.Context(), key)
	must(t, err)
	must(t, ticket.Release(t.Context()))
}

// revoke ends a grant behind its holder's back.
func revoke(t *testing.T, ticket *ticketing.Ticket) {
	stolen, err := connect(t).Adopt(context.Background(), ticket.Key(), ticket.Token())
	must(t, err)
	must(t, stolen.Release(context.Background()))
}

func until(t *testing.T, what string, condition func() bool) {
	t.Helper()
	for end := time.Now().Add(patience); !condition(); time.Sleep(5 * time.Millisecond) {
		if time.Now().After(end) {
			t.Fatalf("not within %v: %s", patience, what)
		}
	}
}

func untilWaiting(t *testing.T, broker *ticketing.Broker, key string, count int) {
	t.Helper()
	until(t, "the waiters are queued", func() bool {
		state, err := broker.Inspect(t.Context(), key)
		must(t, err)
		return state.Waiting == count
	})
}

type valueKey struct{}

func TestNodeTicketOutlivesTheContextOfItsWait(t *testing.T) {
	broker := connect(t)
	ctx, cancel := context.WithCancel(context.WithValue(t.Context(), valueKey{}, "trace"))
	ticket, err := broker.Lock(ctx, t.Name())
	must(t, err)
	cancel()
	must(t, ticket.Context().Err())
	if got := ticket.Context().Value(valueKey{}); got != "trace" {
		t.Errorf("the ticket's context has the value %v", got)
	}
	must(t, ticket.Release(ctx))
	expectFree(t, connect(t), t.Name())
}

func TestNodeReleaseAcceptsTheTicketsOwnContext(t *testing.T) {
	ticket := lock(t, connect(t), t.Name())
	must(t, ticket.Release(ticket.Context()))
	if cause := context.Cause(ticket.Context()); cause != context.Canceled || ticket.Err() != nil {
		t.Errorf("after a release the cause is %v and the error is %v", cause, ticket.Err())
	}
	expectFree(t, connect(t), t.Name())
}

func TestNodeDeadlineAndCancellationLeaveTheQueue(t *testing.T) {
	broker := connect(t)
	ticket := lock(t, broker, t.Name())
	ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
	defer cancel()
	_, err := broker.Lock(ctx, t.Name())
	var failure *ticketing.Error
	if !errors.Is(err, context.DeadlineExceeded) || !errors.As(err, &failure) || failure.Kind != ticketing.ErrTimeout {
		t.Errorf("after the deadline: %v", err)
	}
	untilWaiting(t, broker, t.Name(), 0)

	shutdown := errors.New("shutdown")
	ctx, stop := context.WithCancelCause(t.Context())
	result := make(chan error)
	go func() {
		_, err := broker.Lock(ctx, t.Name())
		result <- err
	}()
	untilWaiting(t, broker, t.Name(), 1)
	stop(shutdown)
	if err := <-result; !errors.Is(err, context.Canceled) || !errors.Is(err, shutdown) {
		t.Errorf("after the cancellation: %v", err)
	}
	must(t, ticket.Release(t.Context()))
	expectFree(t, broker, t.Name())
}

func TestNodeWithLockReleasesOnPanic(t *testing.T) {
	broker := connect(t)
	defer func() {
		if recover() != "boom" {
			t.Error("the panic did not reach the caller")
		}
		expectFree(t, broker, t.Name())
	}()
	broker.WithLock(t.Context(), t.Name(), func(context.Context, *ticketing.Ticket) error { panic("boom") })
}

func TestNodeWorkThatIgnoresALossGetsAnError(t *testing.T) {
	err := connect(t).WithLock(t.Context(), t.Name(), func(_ context.Context, ticket *ticketing.Ticket) error {
		revoke(t, ticket)
		return nil
	})
	if !errors.Is(err, ticketing.ErrLeaseLost) {
		t.Errorf("got %v", err)
	}
}

func TestNodeNestedWorkSeesTheOuterLoss(t *testing.T) {
	broker := connect(t)
	err := broker.WithLock(t.Context(), t.Name(), func(ctx context.Context, outer *ticketing.Ticket) error {
		return broker.WithLock(context.WithoutCancel(ctx), t.Name()+"/inner", func(context.Context, *ticketing.Ticket) error {
			child, cancel := context.WithTimeout(ctx, patience)
			defer cancel()
			<-child.Done()
			if !errors.Is(context.Cause(child), ticketing.ErrLeaseLost) {
				t.Errorf("the cause is %v", context.Cause(child))
			}
			return nil
		})
	}, ticketing.Lease(3*time.Second), ticketing.AutoExtend(false))
	if !errors.Is(err, ticketing.ErrLeaseLost) {
		t.Errorf("got %v", err)
	}
}

func TestNodeTicketsContextLetsANestedLockPassAWaitingSet(t *testing.T) {
	broker, a, b := connect(t), t.Name()+"/a", t.Name()+"/b"
	outer := lock(t, broker, a)
	set := make(chan error)
	go func() {
		ticket, err := broker.LockAll(t.Context(), []string{a, b})
		if err == nil {
			err = ticket.Release(t.Context())
		}
		set <- err
	}()
	untilWaiting(t, broker, b, 1)
	inner, err := broker.Lock(outer.Context(), b, ticketing.MaxWait(patience))
	must(t, err)
	must(t, errors.Join(inner.Release(t.Context()), outer.Release(t.Context()), <-set))
}

func TestNodeLeaderStandsAgainAfterALoss(t *testing.T) {
	var tokens []uint64
	done := errors.New("done")
	err := connect(t).Lead(t.Context(), t.Name(), func(ctx context.Context, ticket *ticketing.Ticket) error {
		if tokens = append(tokens, ticket.Token()); len(tokens) == 2 {
			return done
		}
		revoke(t, ticket)
		ticket.Extend(ctx, time.Minute)
		<-ctx.Done()
		return ctx.Err()
	})
	if !errors.Is(err, done) || len(tokens) != 2 || tokens[1] <= tokens[0] {
		t.Errorf("got %v after the terms %v", err, tokens)
	}
}

func TestNodeManyGoroutinesExcludeEachOther(t *testing.T) {
	brokers := []*ticketing.Broker{connect(t), connect(t)}
	inside := make(chan uint64, 1)
	inside <- 0
	var group sync.WaitGroup
	for i := range 16 {
		group.Go(func() {
			for range 25 {
				err := brokers[i%2].WithLock(t.Context(), t.Name(), func(_ context.Context, ticket *ticketing.Ticket) error {
					select {
					case last := <-inside:
						runtime.Gosched()
						if inside <- ticket.Token(); last >= ticket.Token() {
							return fmt.Errorf("token %d follows %d", ticket.Token(), last)
						}
						return nil
					default:
						return errors.New("two holders")
					}
				}, ticketing.ConfirmRelease(i%4 < 2))
				if err != nil {
					t.Error(err)
				}
			}
		})
	}
	group.Wait()
}

func TestNodeEventsFollowALock(t *testing.T) {
	var got []string
	broker := connect(t, ticketing.WithEvents(func(e ticketing.Event) {
		if e.Key == t.Name() {
			got = append(got, string(e.Kind)+":"+e.Detail)
		}
	}))
	ticket := lock(t, broker, t.Name(), ticketing.AutoExtend(false))
	broker.TryLock(t.Context(), t.Name())
	must(t, errors.Join(ticket.Extend(t.Context(), time.Minute), ticket.Release(t.Context()), broker.Close()))
	if want := "asked: acquired: asked: failed:timeout extended:extended ended:released"; strings.Join(got, " ") != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestNodeBlockedHookDelaysNothing(t *testing.T) {
	unblock := make(chan struct{})
	defer close(unblock)
	broker := connect(t, ticketing.WithEvents(func(ticketing.Event) { <-unblock }),
		ticketing.WithLogger(slog.New(slog.DiscardHandler)))
	for range 1500 { // This overflows the backlog.
		must(t, lock(t, broker, t.Name()).Release(t.Context()))
	}
}

func TestNodeCloseLeavesNoGoroutineAndTicketsStillExpire(t *testing.T) {
	broker := connect(t, ticketing.WithEvents(func(ticketing.Event) {}))
	ticket := lock(t, broker, t.Name(), ticketing.Lease(3*time.Second))
	expired := ticket.Context().Done()
	waiter := make(chan error)
	go func() {
		_, err := broker.Lock(t.Context(), t.Name())
		waiter <- err
	}()
	untilWaiting(t, broker, t.Name(), 1)
	must(t, broker.Close())
	if err := <-waiter; !errors.Is(err, ticketing.ErrClosed) {
		t.Errorf("the waiter got %v", err)
	}
	until(t, "the broker's goroutines are gone", func() bool {
		stacks := make([]byte, 1<<20)
		return !strings.Contains(string(stacks[:runtime.Stack(stacks, true)]), "created by ticketing.")
	})
	select {
	case <-expired:
	case <-time.After(patience):
		t.Error("the ticket's context outlived its lease")
	}
}

func TestNodeRefusesContradictoryOptions(t *testing.T) {
	broker := connect(t)
	for field, options := range map[string][]ticketing.Option{
		"wait":  {ticketing.MaxWait(-1)},
		"lease": {ticketing.Lease(-time.Second)},
		"limit": {ticketing.AllowOtherLimits()},
		"keys":  {ticketing.Shared()},
		"note":  {ticketing.Note("\xff")},
	} {
		_, err := broker.LockAll(t.Context(), []string{"a", "b"}, options...)
		if failure, ok := errors.AsType[*ticketing.Error](err); !ok || failure.Field != field {
			t.Errorf("%s: got %v", field, err)
		}
	}
}

func TestNodeADroppedTicketAndBrokerKeepTheirLock(t *testing.T) {
	dropped, err := ticketing.FromConfig("")
	must(t, err)
	token := lock(t, dropped, t.Name(), ticketing.Lease(2*time.Second)).Token()
	broker := weak.Make(dropped) // Only for closing it.
	runtime.GC()
	time.Sleep(2500 * time.Millisecond)
	adopted, err := connect(t).Adopt(t.Context(), t.Name(), token)
	must(t, err)
	must(t, errors.Join(broker.Value().Close(), adopted.Release(t.Context())))
}
