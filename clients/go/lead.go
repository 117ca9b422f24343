package ticketing

import (
	"context"
	"errors"
	"log/slog"
	"runtime"
	"slices"
	"strings"
	"time"
)

// Lead makes this program a candidate in a leader election. It waits for the key, through outages and pauses, and
// calls lead with a context that ends when the lease is lost, when ctx ends, or when the broker starts to drain or
// close.
//
// When lead has returned, Lead releases the key and waits for the reply. If the lease turns out to be lost, Lead
// waits for the key again, whatever lead returned. Otherwise it returns the result of lead. It also returns when
// ctx ends, with [ErrClosed] when the broker drains or closes, and after an error that waiting cannot cure, such
// as [ErrDenied]. With [MaxWait], it gives up when the key stays held for that long.
//
// If lead fails while the broker drains or closes, [errors.Unwrap] of the ErrClosed returns that error. After a clean
// stop it returns nil. Returning the context's own error or cause is a clean stop. So is an error that wraps
// either, or that of a lock call which the drain ended, but Lead logs those and quotes them in its error.
//
// A draining broker refuses new locks. If lead asks for one with another context than its own, and returns the
// refusal, the work has failed to save its state. Fence the load and the save with the election's ticket instead. A new
// lock has a higher token, with which a deposed program could overwrite its successor's state.
//
// Use [Note] to publish the leader's address, and [Broker.Watch] to follow it. [AutoExtendFor] limits each term.
func (b *Broker) Lead(ctx context.Context, key string, lead func(context.Context, *Ticket) error, options ...Option) error {
	// Only the reply to the release shows a loss that the work has noticed before the broker.
	options = append(slices.Clip(options), ConfirmRelease(true), withoutMaxWaiting)
	term, stop := context.WithCancelCause(ctx)
	defer stop(nil)
	b.do(func(*engine) { b.elections[term] = stop })
	defer b.do(func(*engine) { delete(b.elections, term) })
	for {
		var failure, excused error // of the work
		again := false
		t, err := b.Lock(ctx, key, options...)
		if err == nil {
			b.do(func(*engine) { t.leader = goroutineID() })
			err = t.Do(term, func(work context.Context, t *Ticket) error {
				if b.accepting.Err() != nil {
					stop(closedError()) // The drain may have begun before this call, or not have reached it yet.
				}
				if work.Err() != nil {
					return interrupted(work, "waiting for "+quoted(t.keys))
				}
				result := lead(work, t)
				if result != nil && !repeatsStop(result, work) {
					failure = result
				} else if result != nil && result != work.Err() && result != context.Cause(work) {
					excused = result
				}
				return result
			})
			b.do(func(*engine) { again = t.lost != nil || t.unproven && err != nil })
			if excused != nil {
				b.warnOfExcused(ctx, key, excused)
			}
		} else if own, ok := err.(*Error); ok && !errors.Is(err, context.DeadlineExceeded) {
			// Any other error wraps the context's cause, which may be another call's outage, as in an errgroup.
			again = errors.Is(err, ErrUnavailable) || errors.Is(err, ErrBusy) && !errors.Is(err, ErrTimeout) ||
				errors.Is(err, ErrInsufficientLease) || errors.Is(err, ErrClosed) || own.Pause != nil
		}
		switch stopped := ctx.Err() != nil; {
		case !stopped && b.accepting.Err() != nil:
			if t == nil && !again {
				failure = err
			}
			if failure == nil && excused != nil {
				return newError(ErrClosed, "closing the broker cut the leader's work short: %v", excused)
			} else if failure == nil {
				return closedError()
			}
			return newError(ErrClosed, "the election failed while the broker was closing: %v", failure).because(failure)
		case !again || stopped && failure != nil:
			return err
		case !stopped: // Otherwise the next Lock returns the context's error.
			b.do(func(e *engine) {
				e.report.log(valuesOf(ctx), slog.LevelWarn, "standing for election again", "key", key, "reason", err)
			})
			sleep(term, time.Second)
		}
	}
}

// warnOfExcused logs an error that counts as a clean stop, because a failed last save can look the same. It waits for
// the log handler, since the broker's own reporter may have stopped, and the program may be about to exit.
func (b *Broker) warnOfExcused(ctx context.Context, key string, err error) {
	message := "the leader's work was cut short"
	if b.accepting.Err() != nil {
		message = "the work stopped while the broker was closing"
	}
	own := startReporter(b.settings.logger, nil)
	own.log(valuesOf(ctx), slog.LevelWarn, message, "key", key, "reason", err)
	own.stop()()
}

// excuseCaller reports whether the caller is the work of a leader that holds its key, and notes that on the ticket.
func (b *Broker) excuseCaller() (leads bool) {
	caller := goroutineID()
	b.do(func(e *engine) {
		for t := range e.held {
			if t.leader == caller && t.held() {
				t.awaitsDrain, leads = true, true
			}
		}
	})
	return leads
}

// goroutineID tells `Drain(ctx)` from `go Drain(ctx)`, which no context can. A trace begins with "goroutine 7".
func goroutineID() string {
	trace := make([]byte, 64)
	return strings.Fields(string(trace[:runtime.Stack(trace, false)]))[1]
}

// repeatsStop reports whether an error says only that the stop reached the work. errors.Is would also accept one
// that joins this with a real failure.
func repeatsStop(err error, work context.Context) bool {
	for inner := err; inner != nil; inner = errors.Unwrap(inner) {
		if own, ok := inner.(*Error); ok && own.cutShort {
			return true
		}
		if joined, ok := inner.(interface{ Unwrap() []error }); ok {
			return !slices.ContainsFunc(joined.Unwrap(), func(part error) bool { return !repeatsStop(part, work) })
		}
	}
	return errors.Is(err, work.Err()) || errors.Is(err, context.Cause(work))
}
