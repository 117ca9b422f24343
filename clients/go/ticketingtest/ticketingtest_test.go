package ticketingtest_test

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"
	"time"

	"ticketing"
	"ticketing/ticketingtest"
)

const variable = "TICKETING_TEST_CONFIG"

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

// A recorder takes a helper's failure in place of the test.
type recorder struct {
	testing.TB
	failure chan string
}

func (r recorder) Fatal(args ...any) { r.Fatalf("%s", fmt.Sprint(args...)) }

func (r recorder) Fatalf(format string, args ...any) {
	r.failure <- fmt.Sprintf(format, args...)
	runtime.Goexit()
}

func expectFailure(t *testing.T, want string, f func(testing.TB)) {
	t.Helper()
	r := recorder{t, make(chan string, 1)}
	go func() {
		defer close(r.failure)
		f(r)
	}()
	if got := <-r.failure; !strings.Contains(got, want) {
		t.Errorf("got the failure %q, want %q", got, want)
	}
}

func expectLoss(t *testing.T, node *ticketingtest.Node, options ...ticketing.Option) {
	t.Helper()
	ticket := must(node.Broker.Lock(t.Context(), t.Name(), options...))
	if token := node.Expire(t, t.Name()); token != ticket.Token() {
		t.Errorf("expired token %d, want %d", token, ticket.Token())
	}
	if err := ticket.Release(t.Context()); !errors.Is(err, ticketing.ErrLeaseLost) {
		t.Errorf("the release returned %v", err)
	}
}

func TestANodeLivesForOneTest(t *testing.T) {
	t.Setenv(variable, "")
	t.Setenv("TICKETING_ADDRS", "127.0.0.1:1")
	t.Setenv("TICKETING_TOKEN", "of another cluster")
	var node *ticketingtest.Node
	t.Run("alive", func(t *testing.T) {
		node = ticketingtest.Start(t)
		expectLoss(t, node)
		expectLoss(t, node, ticketing.Shared())
		expectLoss(t, node, ticketing.Semaphore(2))
		expectFailure(t, "nobody holds it", func(t testing.TB) { node.Expire(t, "free") })

		t.Run("external", func(t *testing.T) {
			t.Setenv(variable, filepath.Dir(node.ConfigFile))
			t.Setenv("PATH", "")
			external := ticketingtest.Start(t)
			if expectLoss(t, external); !external.External || node.External {
				t.Error("External is wrong")
			}
			expectFailure(t, "this test did not start it", external.Stop)
		})

		node.Stop(t)
		if _, err := node.NewBroker(t).TryLock(t.Context(), "key"); !errors.Is(err, ticketing.ErrUnavailable) {
			t.Errorf("during the outage: %v", err)
		}
		node.Start(t)
		must(0, must(node.Broker.Lock(t.Context(), "key", ticketing.MaxWait(time.Minute))).Release(t.Context()))
	})
	if _, err := os.Stat(filepath.Dir(node.ConfigFile)); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("the directory is left: %v", err)
	}
	if connection, err := net.Dial("tcp", node.Config.Addrs[0]); err == nil {
		connection.Close()
		t.Error("the node still listens")
	}
}

func TestAFailedStartSaysWhatToDo(t *testing.T) {
	start := func(t testing.TB) { ticketingtest.Start(t) }
	folder := t.TempDir()
	t.Setenv("PATH", folder)
	t.Setenv(variable, folder)
	expectFailure(t, "Start it, or unset the variable", start)
	t.Setenv(variable, "")
	expectFailure(t, "not on PATH. Install the server", start)
	for want, script := range map[string]string{
		"No such option":   "echo 'No such option' >&2; exit 2",
		"no port is free":  `echo '{"error": {"code": "failed", "message": "no port is free"}}'; exit 1`,
		"or set TICKETING": "exit 0",
	} {
		must(0, os.WriteFile(filepath.Join(folder, "ticketing"), []byte("#!/bin/sh\n"+script), 0o700))
		expectFailure(t, want, start)
	}
}

func TestATicketWithoutANodeHasASlotForEachPermit(t *testing.T) {
	pool := ticketing.Semaphore(8)
	for want, options := range map[string][]ticketing.Option{
		"[]": nil, "[0]": {pool}, "[0 1 2]": {pool, ticketing.Weight(3)},
	} {
		if got := fmt.Sprint(ticketingtest.NewTicket(t, "gpu", 7, options...).Slots()); got != want {
			t.Errorf("got the slots %s, want %s", got, want)
		}
	}
}

func TestATicketWithoutANodeIsHeldUntilItsRelease(t *testing.T) {
	ticket := ticketingtest.NewTicket(t, "seat", 7, ticketing.Semaphore(2), ticketing.Lease(time.Second))
	if _, permit := ticket.Slot(); !permit || ticket.Key() != "seat" || ticket.Token() != 7 || ticket.Remaining() != time.Second {
		t.Errorf("got %q with token %d for %v", ticket.Key(), ticket.Token(), ticket.Remaining())
	}
	must(0, ticket.Do(t.Context(), func(ctx context.Context, ticket *ticketing.Ticket) error {
		if must(0, ticket.Extend(ctx, time.Minute)); !ticket.Held() || ticket.Remaining() != time.Minute {
			t.Errorf("%v are left after the extension", ticket.Remaining())
		}
		return ctx.Err()
	}))
	if ticket.Held() || ticket.Context().Err() == nil || ticket.Err() != nil {
		t.Error("the ticket does not look released")
	}
	expectFailure(t, "invalid key", func(t testing.TB) { ticketingtest.NewTicket(t, "a b", 7) })
	expectFailure(t, "invalid token", func(t testing.TB) { ticketingtest.NewTicket(t, "a", 0) })
}

func TestATicketWithoutANodeCanBeLost(t *testing.T) {
	ticket := ticketingtest.NewSetTicket(t, []string{"a", "b"}, 7)
	err := ticket.Do(t.Context(), func(ctx context.Context, ticket *ticketing.Ticket) error {
		ticketingtest.Lose(t, ticket)
		if <-ctx.Done(); !errors.Is(context.Cause(ctx), ticketing.ErrLeaseLost) {
			t.Errorf("the cause is %v", context.Cause(ctx))
		}
		return nil
	})
	if !errors.Is(err, ticketing.ErrLeaseLost) || ticket.Held() {
		t.Errorf("got %v", err)
	}
}
