package ticketing

import (
	"context"
	"log/slog"
	"runtime"
	"runtime/debug"
	"slices"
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
	Key      string // the first key of a set; see Keys
	Detail   string
	Duration time.Duration

	// Time is when the event happened. The hook runs later.
	Time time.Time
	// Context has the values of the call's context, such as its span, and never ends. For an event that no call
	// caused, such as an automatic extension, it has those of the call that took the lock. It is never nil.
	Context context.Context
	// Unavailable says that the error of an EventFailed is [ErrUnavailable].
	Unavailable bool
	// Weight is the call's [Weight], or 1 without one, in an EventAsked, EventAcquired or EventFailed. Otherwise it is 0.
	Weight int

	keys *[]string // a pointer keeps events comparable
}

// Keys returns all keys of the event's lock, or nil for an event about a session.
func (e Event) Keys() []string {
	switch {
	case e.keys != nil:
		return slices.Clone(*e.keys)
	case e.Key != "":
		return []string{e.Key}
	}
	return nil
}

const backlogMax = 4096

// A backlog hands values to application code on a goroutine of its own, so that slow or faulty code cannot affect
// the engine. It drops values when it is full.
type backlog[T any] struct {
	values  chan T
	dropped atomic.Int64
	done    chan struct{}

	receiver string
	deliver  func(T)
	logger   *slog.Logger
	failed   bool // the receiver has panicked before
}

func startBacklog[T any](receiver string, logger *slog.Logger, deliver func(T)) *backlog[T] {
	b := &backlog[T]{
		values: make(chan T, backlogMax), done: make(chan struct{}), receiver: receiver, deliver: deliver, logger: logger,
	}
	go b.run()
	return b
}

func (b *backlog[T]) run() {
	finished := false
	defer func() {
		if finished {
			close(b.done)
			return
		}
		// Only a new goroutine can also go on after runtime.Goexit, which t.Fatal calls.
		defer func() { go b.run() }()
		if problem := recover(); !b.failed {
			b.failed = true
			b.warn(slog.LevelError, "panicked; the broker goes on, and does not log further panics",
				"panic", problem, "stack", string(debug.Stack()))
		}
	}()
	for value := range b.values {
		b.deliver(value)
		if len(b.values) == 0 && b.dropped.Load() > 0 {
			b.warn(slog.LevelWarn, "is too slow, so the broker dropped some of its input", "count", b.dropped.Swap(0))
		}
	}
	finished = true
}

func (b *backlog[T]) warn(level slog.Level, problem string, args ...any) {
	defer func() { _ = recover() }() // The logger itself may be at fault, and there is nowhere else to report that.
	b.logger.Log(context.Background(), level, "ticketing: "+b.receiver+" "+problem, args...)
}

func (b *backlog[T]) add(value T) {
	select {
	case b.values <- value:
	default:
		b.dropped.Add(1)
	}
}

// finish accepts no more values, and reports whether the earlier ones were delivered within a second.
func (b *backlog[T]) finish() bool {
	close(b.values)
	select {
	case <-b.done:
		return true
	case <-time.After(time.Second):
		return false
	}
}

// A reporter takes the engine's log records and events. The zero value discards them.
type reporter struct {
	records *backlog[logEntry]
	events  *backlog[Event]
}

type logEntry struct {
	values context.Context
	record slog.Record
}

// noCall is the context of the reports that concern the whole broker.
var noCall = context.Background()

func startReporter(logger *slog.Logger, hook func(Event)) reporter {
	r := reporter{records: startBacklog("the log handler", logger, func(entry logEntry) {
		if logger.Enabled(entry.values, entry.record.Level) {
			_ = logger.Handler().Handle(entry.values, entry.record) // There is nowhere else to report a failed log write.
		}
	})}
	if hook != nil {
		r.events = startBacklog("the event hook", logger, hook)
	}
	return r
}

func (r *reporter) log(values context.Context, level slog.Level, message string, args ...any) {
	if r.records != nil {
		var caller [1]uintptr
		runtime.Callers(2, caller[:])
		record := slog.NewRecord(time.Now(), level, "ticketing: "+message, caller[0])
		record.Add(args...)
		r.records.add(logEntry{values, record})
	}
}

// event completes an event and queues it.
func (r *reporter) event(values context.Context, keys []string, event Event) {
	if r.events == nil {
		return
	}
	event.Time, event.Context = time.Now(), values
	if len(keys) > 0 {
		event.Key = keys[0]
	}
	if len(keys) > 1 {
		set := keys // Only a set pays for the allocation.
		event.keys = &set
	}
	r.events.add(event)
}

// stop discards all later reports. It returns a function that waits for the earlier ones.
func (r *reporter) stop() (wait func()) {
	stopped := *r
	*r = reporter{}
	return func() {
		if events := stopped.events; events != nil && !events.finish() {
			stopped.log(noCall, slog.LevelWarn, "the broker closed before the event hook had finished, so an exit now "+
				"loses events; make the hook faster", "waiting", len(events.values))
		}
		stopped.records.finish()
	}
}
