package ticketing

import (
	"context"
	"errors"
	"log/slog"
	"time"

	"ticketing/internal/wire"
)

const oncePause = 100 * time.Millisecond

// Once runs a scheduled job on one of several hosts, and reports whether this call ran work. It returns false and nil
// if another call has taken this run, or if the previous run still holds the key. The latter logs a warning.
//
// Of the calls that start within hold of the first, at most one runs, even if work fails or its process exits. Choose a
// hold from 1 to 250 s that is longer than the hosts' clocks differ, and shorter than the schedule's interval. Neither
// this call nor [Broker.Drain] waits for the hold.
//
// An outage can look like a skip only if the leader's clock runs at the wrong rate. Otherwise Once asks again for
// half of the hold, and then fails with [ErrUnavailable]. After an outage, only calls that start within half of the
// hold exclude each other.
//
// If an operator has paused the key, Once fails at once with [ErrBusy], and the error has a [Pause].
//
// The work's context ends when the lease is lost or when ctx ends. After a run, the error is that of work, joined with
// [ErrLeaseLost] if the lease is known to be lost. Once then waits up to 5 s for the release of the job's key, so that
// a process that is frozen next does not cost the following run. A failed release is only logged.
//
// [Lease], [AutoExtend], [AutoExtendFor] and [Note] apply to the job's key. An option that would wait or share the key
// fails with [ErrInvalidInput], as a bad key or hold does.
func (b *Broker) Once(
	ctx context.Context, key string, hold time.Duration, work func(context.Context, *Ticket) error, options ...Option,
) (ran bool, err error) {
	start := elapsed()
	marker, job, bad := b.onceRequests(ctx, key, hold, start, options)
	if bad != nil {
		return false, bad
	}
	take := func(r request) (t *Ticket) {
		if t, err = b.insist(ctx, r); t == nil && err == nil {
			b.do(func(e *engine) { e.warnOfSkip(valuesOf(ctx), key, &r, start) })
		}
		return t
	}
	taken := take(marker)
	if taken == nil {
		return false, err
	}
	t := take(job)
	if t == nil {
		if own, ok := err.(*Error); ok && own.Pause != nil {
			b.giveBack(ctx, taken)
		}
		return false, err
	}
	released := t.Do(ctx, func(ctx context.Context, t *Ticket) error {
		err = work(ctx, t)
		if lost := t.Err(); lost != nil && !errors.Is(err, lost) {
			err = errors.Join(err, lost)
		}
		return nil
	})
	if released != nil && !errors.Is(err, released) && !errors.Is(released, ErrClosed) {
		b.do(func(e *engine) {
			e.report.log(valuesOf(ctx), slog.LevelWarn, "cannot release a job's key", "key", key, "reason", released.Error())
		})
	}
	return true, err
}

func (b *Broker) onceRequests(
	ctx context.Context, key string, hold time.Duration, start instant, given []Option,
) (marker, job request, err *Error) {
	job, err = b.newRequest(ctx, []string{key}, append([]Option{MaxWait(0), ConfirmRelease(false)}, given...))
	switch {
	case err != nil:
	case hold < time.Second || hold > seconds(wire.MaxLeaseSeconds):
		err = invalid("hold", hold, "from 1 to 250 s")
	case job.wait != 0 || job.frame.Limit != 0 || job.maxWaiting != nil || job.budget != 0 || !job.unconfirmed:
		err = invalid("option", "for Once", "Lease, AutoExtend, AutoExtendFor or Note, because Once neither waits nor shares")
	default:
		job.insistUntil, job.unconfirmed = start+hold/2, false
		marker = request{broker: b, insistUntil: job.insistUntil, markerEnd: start + hold, job: key}
		marker.frame.Keys = []string{markerOf(key)}
	}
	return marker, job, err
}

// giveBack frees a marker, so that no other host skips a run that nobody has made. It waits for the leader's reply,
// because the program may exit next.
func (b *Broker) giveBack(ctx context.Context, taken *Ticket) {
	answered := make(chan struct{})
	b.do(func(e *engine) {
		e.freeMarker(valuesOf(ctx), marker{taken.keys[0], taken.token}, func() { close(answered) })
	})
	select {
	case <-answered:
	case <-ctx.Done():
	}
}

// insist tries a key until a leader decides. It returns neither a ticket nor an error if the key is held.
func (b *Broker) insist(ctx context.Context, r request) (*Ticket, error) {
	var last *Error
	for ctx.Err() == nil {
		if last != nil && elapsed() >= r.insistUntil {
			return nil, last
		}
		var a *acquire
		b.do(func(e *engine) { a = e.acquire(valuesOf(ctx), r) })
		select {
		case <-a.done:
		case <-ctx.Done():
			b.do(func(e *engine) { e.abandon(a, nil) })
		}
		switch err := a.err; {
		case a.value != nil:
			return a.value, nil
		case err == nil, ctx.Err() != nil && errors.Is(err, ErrClosed): // The context has ended.
		case err.cutShort:
			return nil, cutShortError()
		case errors.Is(err, ErrClosed):
			return nil, closedError()
		case err.Pause != nil:
			return nil, err
		case err.Unavailable, errors.Is(err, ErrBusy), err.Kind == ErrInsufficientLease:
			last = err
			sleep(ctx, min(oncePause, r.insistUntil-elapsed()))
		case err.Kind == ErrTimeout:
			return nil, nil
		default:
			return nil, err
		}
	}
	return nil, errors.Join(interrupted(ctx, "trying "+quoted(r.frame.Keys)), last.orNil())
}
