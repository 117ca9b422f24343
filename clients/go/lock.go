package ticketing

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"time"
)

// Lock waits for a key, in arrival order, and returns its ticket. The caller must release the ticket.
//
// The context bounds only the wait; without a deadline the wait is unlimited. The call keeps its place in the
// queue through leader changes. If the deadline passes, the error is [ErrTimeout] and also
// [context.DeadlineExceeded], and the call takes up to 100 ms more to name the holder. After any error the
// caller holds nothing.
//
// Locks are not re-entrant: a second call for the same key waits for the first ticket.
func (b *Broker) Lock(ctx context.Context, key string, options ...Option) (*Ticket, error) {
	return b.LockAll(ctx, []string{key}, options...)
}

// TryLock is like [Broker.Lock] but does not queue: it fails with [ErrTimeout] if the key is not free. It allows
// the broker 3 s to connect or reconnect, and during a longer outage it fails at once with [ErrNotConnected].
func (b *Broker) TryLock(ctx context.Context, key string, options ...Option) (*Ticket, error) {
	return b.Lock(ctx, key, append(slices.Clip(options), MaxWait(0))...)
}

// WithLock calls [Broker.Lock] and then [Ticket.Do]. The context therefore bounds both the wait and the work.
// Use [MaxWait] to bound only the wait.
func (b *Broker) WithLock(ctx context.Context, key string, work func(context.Context, *Ticket) error, options ...Option) error {
	t, err := b.Lock(ctx, key, options...)
	if err != nil {
		return err
	}
	return t.Do(ctx, work)
}

// LockAll is like [Broker.Lock] for up to 16 keys. It takes all of them at once, so overlapping sets cannot deadlock.
func (b *Broker) LockAll(ctx context.Context, keys []string, options ...Option) (*Ticket, error) {
	r, err := b.newRequest(ctx, keys, options)
	if err != nil {
		return nil, err
	}
	switch {
	case ctx.Err() == context.DeadlineExceeded:
		return nil, newError(ErrTimeout, "cannot lock %s: the context's deadline has already passed; "+
			"use TryLock to ask without waiting", quoted(keys)).because(ctx.Err())
	case ctx.Err() != nil:
		return nil, interrupted(ctx, "waiting for "+quoted(keys))
	}
	deadline, byContext := ctx.Deadline()
	if left := max(time.Until(deadline), 1); byContext && left <= r.wait {
		r.wait = left
	} else {
		byContext = false
	}
	var a *acquire
	b.do(func(e *engine) { a = e.acquire(ctx, r) })
	select {
	case <-a.done:
	case <-ctx.Done():
		late := ctx.Err() == context.DeadlineExceeded
		b.do(func(e *engine) { e.interrupt(a, late) })
	}
	switch {
	case a.value != nil:
		return a.value, nil
	case a.err == nil:
		return nil, interrupted(ctx, "waiting for "+quoted(keys))
	case a.err.Kind == ErrTimeout:
		b.explainTimeout(a.err, &r)
	}
	// The engine may see the deadline pass a moment before the context does.
	if byContext && (a.err.Kind == ErrTimeout || a.err.Kind == ErrIndeterminate) && a.err.cause == nil {
		a.err.cause = context.DeadlineExceeded
	}
	return nil, a.err
}

// Lead makes this program a candidate in a leader election. It waits for the key, and calls lead with a context
// that ends when the lease is lost or ctx ends. After a loss it waits for the key again, once lead has returned.
//
// Lead returns the result of lead if that returned while the key was still held. It also returns when ctx ends,
// and after an error that waiting cannot cure, such as [ErrDenied]. Use [Note] to publish the leader's address,
// and [Broker.Watch] to follow it.
func (b *Broker) Lead(ctx context.Context, key string, lead func(context.Context, *Ticket) error, options ...Option) error {
	for {
		t, err := b.Lock(ctx, key, options...)
		if err == nil {
			deposed := false
			err = t.Do(ctx, func(ctx context.Context, t *Ticket) error {
				defer func() { deposed = t.Err() != nil }()
				return lead(ctx, t)
			})
			if !deposed {
				return err
			}
		} else if !errors.Is(err, ErrBusy) && !errors.Is(err, ErrInsufficientLease) {
			return err
		}
		b.do(func(e *engine) {
			e.report.log(slog.LevelWarn, "standing for election again", "key", key, "reason", err)
		})
		sleep(ctx, time.Second)
	}
}

func sleep(ctx context.Context, d time.Duration) {
	select {
	case <-ctx.Done():
	case <-time.After(d):
	}
}
