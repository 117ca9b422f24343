package ticketing

import (
	"context"
	"errors"
	"runtime"
	"slices"
	"time"
)

// Lock waits for a key, in arrival order, and returns its ticket. The caller must release the ticket.
//
// The context bounds only the wait; without a deadline the wait is unlimited. The call keeps its place in the
// queue through leader changes. If the deadline passes, the error is [ErrTimeout] and also
// [context.DeadlineExceeded], and the call may take 100 ms more to name the holder. If no leader confirmed that
// the key was held, the error is also [ErrUnavailable]. After any error the caller holds nothing.
//
// The request leaves the queue shortly before the deadline, so that no grant arrives too late to be used. An error
// matches DeadlineExceeded only once the context has ended. Use [MaxWaiting] to refuse callers at once in a rush.
//
// The call waits through an operator's pause. If its wait ends first, the error has a [Pause].
//
// Locks are not re-entrant: a second call for the same key waits for the first ticket.
func (b *Broker) Lock(ctx context.Context, key string, options ...Option) (*Ticket, error) {
	return b.LockAll(ctx, []string{key}, options...)
}

// TryLock is like [Broker.Lock] but does not queue: it fails with [ErrTimeout] if the key is not free. It allows
// the broker 3 s to connect or reconnect, and during a longer outage it fails at once with [ErrNotConnected].
// It follows a planned change of leader. Every error that an outage causes is also [ErrUnavailable]. For a paused key
// it fails with [ErrBusy], and the error has a [Pause].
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
		return nil, outage(ErrTimeout, "cannot lock %s: the context's deadline has already passed; "+
			"use TryLock to ask without waiting", quoted(keys)).because(ctx.Err())
	case ctx.Err() != nil:
		return nil, interrupted(ctx, "waiting for "+quoted(keys))
	}
	if deadline, bounded := ctx.Deadline(); bounded {
		if left := max(time.Until(deadline), 1); left <= r.wait {
			r.wait, r.byContext = left, true
		}
	}
	var a *acquire
	b.do(func(e *engine) { a = e.acquire(valuesOf(ctx), r) })
	select {
	case <-a.done:
	case <-ctx.Done():
		late := ctx.Err() == context.DeadlineExceeded
		b.do(func(e *engine) { e.interrupt(a, late) })
		<-a.done
	}
	switch {
	case a.value != nil:
		return a.value, nil
	case a.err == nil, ctx.Err() == context.Canceled && errors.Is(a.err, ErrClosed):
		// A drain ends a leader's context before its calls, so those that use it fail with the context's error.
		return nil, interrupted(ctx, "waiting for "+quoted(keys))
	case a.overLimit:
		runtime.Gosched() // A retry loop must not keep the holder from running.
		return nil, a.err
	case a.err.Kind == ErrTimeout && !a.err.queueFull && a.err.Pause == nil:
		b.explainTimeout(a)
	}
	kind := a.err.Kind
	if a.err.cause != nil || kind != ErrTimeout && kind != ErrIndeterminate && kind != ErrBusy {
		return nil, a.err
	}
	if r.byContext && kind != ErrBusy {
		// The leader ends the wait early, or refuses it, but callers expect an ended context with this error.
		if err := b.awaitDeadline(ctx, keys); err != nil {
			return nil, err
		}
		a.err.cause = context.DeadlineExceeded
	} else if ctx.Err() == context.DeadlineExceeded {
		a.err.cause = context.DeadlineExceeded
	}
	return nil, a.err
}

// awaitDeadline waits for the deadline of a lock call's context. It returns an error if the call ends before that.
func (b *Broker) awaitDeadline(ctx context.Context, keys []string) error {
	deadline, _ := ctx.Deadline()
	select {
	case <-ctx.Done():
	case <-b.accepting.Done():
	case <-time.After(time.Until(deadline) + grantMargin): // Only a context that misses its own deadline gets here.
	}
	switch {
	case ctx.Err() == context.Canceled:
		return interrupted(ctx, "waiting for "+quoted(keys))
	case ctx.Err() == nil && b.accepting.Err() != nil:
		return cutShortError()
	}
	return nil
}

func sleep(ctx context.Context, d time.Duration) {
	select {
	case <-ctx.Done():
	case <-time.After(d):
	}
}
