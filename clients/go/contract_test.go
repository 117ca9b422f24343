package ticketing_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"runtime"
	"strings"
	"testing"
	"time"
	"weak"

	"ticketing"
)

// These tests cover the parts of the holder's contract that the conformance scenarios cannot see.

func TestErrorsCanBeBuiltByHand(t *testing.T) {
	var held, outage error = &ticketing.Error{Kind: ticketing.ErrTimeout}, &ticketing.Error{Kind: ticketing.ErrTimeout, Unavailable: true}
	if errors.Is(held, ticketing.ErrUnavailable) || !errors.Is(outage, ticketing.ErrUnavailable) ||
		!errors.Is(outage, ticketing.ErrTimeout) || held.Error() != "ticketing: timeout" {
		t.Errorf("%q and %q match the wrong errors", held, outage)
	}
}

func TestPrintingAConfigShowsNoSecret(t *testing.T) {
	config := ticketing.Config{Addrs: []string{"node"}, Token: "hunter2", TLS: ticketing.CAPEM([]byte("hunter3"))}
	var out bytes.Buffer
	fmt.Fprintf(&out, "%v %+[1]v %#[1]v %[1]s %+v %+v", config, &config, struct{ Locks ticketing.Config }{config})
	slog.New(slog.NewJSONHandler(&out, nil)).Info("", "config", config)
	_, err := ticketing.New(config)
	if fmt.Fprint(&out, err); strings.Contains(out.String(), "hunter") || strings.Count(out.String(), "node") != 7 ||
		!errors.Is(err, ticketing.ErrIO) {
		t.Errorf("got %s", &out)
	}
}

func TestNodeReleaseIsNotCancelledByItsOwnEffect(t *testing.T) {
	broker := connect(t)
	for range 20 {
		must(t, broker.WithLock(t.Context(), t.Name(), func(ctx context.Context, ticket *ticketing.Ticket) error {
			ctx, cancel := context.WithTimeout(ctx, patience)
			defer cancel()
			return ticket.Release(ctx)
		}))
	}
}

func TestNodeFinishedTicketsAreNotKept(t *testing.T) {
	broker := connect(t)
	ticket, err := broker.Lock(context.WithValue(t.Context(), valueKey{}, "trace"), t.Name())
	must(t, err)
	var finished []weak.Pointer[ticketing.Ticket]
	for i := range 6 {
		ctx, cancel := ticket.Context(), func() {}
		if i%2 == 0 {
			ctx, cancel = context.WithTimeout(ctx, patience)
		}
		next, err := broker.Lock(ctx, fmt.Sprint(t.Name(), i), ticketing.Inside(ticket))
		cancel()
		must(t, errors.Join(err, ticket.Release(t.Context())))
		finished, ticket = append(finished, weak.Make(ticket)), next
	}
	until(t, "the released tickets are collected", func() bool {
		runtime.GC()
		for _, pointer := range finished {
			if pointer.Value() != nil {
				return false
			}
		}
		return true
	})
	if got := ticket.Context().Value(valueKey{}); got != "trace" {
		t.Errorf("the last ticket's context has the value %v", got)
	}
	must(t, ticket.Release(t.Context()))
}

// A handler passes every log record to a function.
type handler func(context.Context, slog.Record)

func (h handler) Enabled(context.Context, slog.Level) bool { return true }
func (h handler) WithAttrs([]slog.Attr) slog.Handler       { return h }
func (h handler) WithGroup(string) slog.Handler            { return h }

func (h handler) Handle(ctx context.Context, record slog.Record) error {
	h(ctx, record)
	return nil
}

func receive[T any](t *testing.T, c <-chan T) (value T) {
	t.Helper()
	select {
	case value = <-c:
	case <-time.After(patience):
		t.Fatal("nothing arrived")
	}
	return value
}

func TestNodeReportsBelongToTheirCall(t *testing.T) {
	late, reports := make(chan struct{}), make(chan string, 10)
	var ended time.Time
	report := func(what string, ctx context.Context, at time.Time) {
		if <-late; ctx.Err() != nil || at.IsZero() || at.After(ended) {
			t.Errorf("%s has the time %v and the error %v", what, at, ctx.Err())
		}
		reports <- fmt.Sprint(what, ":", ctx.Value(valueKey{}))
	}
	broker := connect(t, ticketing.WithEvents(func(e ticketing.Event) {
		if e.Key != "" {
			report(string(e.Kind), e.Context, e.Time)
		}
	}), ticketing.WithLogger(slog.New(handler(func(ctx context.Context, r slog.Record) {
		if strings.Contains(r.Message, "lease was lost") {
			frame, _ := runtime.CallersFrames([]uintptr{r.PC}).Next()
			report(frame.Function, ctx, r.Time)
		}
	}))))
	ctx, cancel := context.WithCancel(context.WithValue(t.Context(), valueKey{}, "lock"))
	ticket, err := broker.Lock(ctx, t.Name())
	must(t, err)
	cancel()
	must(t, ticket.Extend(context.WithValue(t.Context(), valueKey{}, "extend"), time.Minute))
	revoke(t, ticket)
	ticket.Extend(context.Background(), time.Minute)
	ended = time.Now()
	close(late)
	want := map[string]bool{
		"asked:lock": true, "acquired:lock": true, "extended:extend": true, "extended:lock": true, "ended:lock": true,
		"ticketing.(*engine).lose:lock": true,
	}
	for range len(want) {
		got := receive(t, reports)
		if !want[got] {
			t.Errorf("unexpected report %q", got)
		}
		delete(want, got)
	}
}

func TestNodeFaultyHookAndLoggerStopNothing(t *testing.T) {
	logged, last := make(chan string, 10), make(chan ticketing.EventKind, 1)
	broker := connect(t, ticketing.WithEvents(func(e ticketing.Event) {
		switch e.Kind {
		case ticketing.EventAsked:
			panic("metrics")
		case ticketing.EventAcquired:
			runtime.Goexit()
		case ticketing.EventEnded:
			last <- e.Kind
		}
	}), ticketing.WithLogger(slog.New(handler(func(_ context.Context, r slog.Record) {
		if strings.Contains(r.Message, "event hook") {
			logged <- r.Message
		}
		panic("logger")
	}))))
	must(t, lock(t, broker, t.Name()).Release(t.Context()))
	if receive(t, last); len(logged) != 1 {
		t.Errorf("the hook's panic was logged %d times", len(logged))
	}
}
