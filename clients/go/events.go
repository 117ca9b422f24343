package ticketing

import (
	"context"
	"log/slog"
	"sync/atomic"
	"time"
)

// An EventKind says what an [Event] reports.
type EventKind string

// The kinds of event. Each comment gives the event's Detail and Duration.
const (
	EventAsked         EventKind = "asked"          // none
	EventAcquired      EventKind = "acquired"       // the time waited
	EventFailed        EventKind = "failed"         // the error's Kind or "cancelled"; the time waited
	EventExtended      EventKind = "extended"       // "extended", "not_held", "unanswered" or "denied"
	EventEnded         EventKind = "ended"          // "released", "not_held", "unanswered", "denied" or "detached"; the time held
	EventSessionOpened EventKind = "session_opened" // the address
	EventSessionEnded  EventKind = "session_ended"  // the address; the time open
)

// An Event is one measurement for the hook that [WithEvents] installs.
type Event struct {
	Kind     EventKind
	Key      string
	Detail   string
	Duration time.Duration
}

const backlogMax = 4096

// A backlog hands values to application code on a goroutine of its own, so that slow code cannot delay the
// engine. It drops values when it is full.
type backlog[T any] struct {
	values  chan T
	dropped atomic.Int64
	done    chan struct{}
}

func startBacklog[T any](deliver func(T), reportDropped func(int64)) *backlog[T] {
	b := &backlog[T]{values: make(chan T, backlogMax), done: make(chan struct{})}
	go func() {
		defer close(b.done)
		for value := range b.values {
			deliver(value)
			if len(b.values) == 0 && b.dropped.Load() > 0 {
				reportDropped(b.dropped.Swap(0))
			}
		}
	}()
	return b
}

func (b *backlog[T]) add(value T) {
	select {
	case b.values <- value:
	default:
		b.dropped.Add(1)
	}
}

func (b *backlog[T]) wait(ctx context.Context) {
	if b != nil {
		select {
		case <-b.done:
		case <-ctx.Done():
		}
	}
}

// A reporter takes the engine's log records and events. The zero value discards them.
type reporter struct {
	records *backlog[slog.Record]
	events  *backlog[Event]
}

func startReporter(logger *slog.Logger, hook func(Event)) reporter {
	warn := func(what string) func(int64) {
		return func(count int64) {
			logger.Warn("ticketing: dropped "+what+" because their receiver is too slow", "count", count)
		}
	}
	r := reporter{records: startBacklog(func(record slog.Record) {
		if ctx := context.Background(); logger.Enabled(ctx, record.Level) {
			_ = logger.Handler().Handle(ctx, record) // There is nowhere else to report a failed log write.
		}
	}, warn("log records"))}
	if hook != nil {
		r.events = startBacklog(hook, warn("events"))
	}
	return r
}

func (r *reporter) log(level slog.Level, message string, args ...any) {
	if r.records != nil {
		record := slog.NewRecord(time.Now(), level, "ticketing: "+message, 0)
		record.Add(args...)
		r.records.add(record)
	}
}

func (r *reporter) event(kind EventKind, key, detail string, duration time.Duration) {
	if r.events != nil {
		r.events.add(Event{kind, key, detail, duration})
	}
}

// stop discards all later reports. It returns a function that waits a second at most for the earlier ones.
func (r *reporter) stop() (wait func()) {
	stopped := *r
	*r = reporter{}
	close(stopped.records.values)
	if stopped.events != nil {
		close(stopped.events.values)
	}
	return func() {
		ctx, cancel := context.WithTimeout(context.Background(), time.Second)
		defer cancel()
		stopped.records.wait(ctx)
		stopped.events.wait(ctx)
	}
}
