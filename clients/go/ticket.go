package ticketing

import (
	"context"
	"errors"
	"slices"
	"sync/atomic"
	"time"

	"ticketing/internal/wire"
)

// A Ticket is a granted lock, key set, permit or shared lock. The broker extends it until it is released, even
// if the program has dropped its last reference.
type Ticket struct {
	broker  *Broker
	keys    []string
	token   uint64
	limit   uint16
	slot    int
	slots   []int // nil unless the weight is above 1
	lease   uint16
	domain  wire.Domain
	confirm bool
	outer   []*ticketContext // of the tickets that the caller held when it asked

	context *ticketContext
	end     atomic.Int64 // the instant until which the lease is certain to last

	holding
	leader      string // the goroutine that runs the work of Lead under this ticket
	awaitsDrain bool   // that work has called Drain
}

// Key returns the key, or the first key of a set.
func (t *Ticket) Key() string { return t.keys[0] }

// Keys returns all of the ticket's keys.
func (t *Ticket) Keys() []string { return slices.Clone(t.keys) }

// Token returns the fencing token. It is higher than that of every earlier holder of the key, and below 2^62.
func (t *Ticket) Token() uint64 { return t.token }

// Slot returns the number of a semaphore's permit, from 0 to its limit minus 1. For other tickets, ok is false.
// With a [Weight], it is only the lowest of [Ticket.Slots].
func (t *Ticket) Slot() (slot int, ok bool) { return t.slot, isSemaphore(t.limit) }

// Slots returns the numbers of all of the ticket's permits, in rising order. They need not be adjacent. It returns nil
// unless the ticket is a semaphore's. Fence each slot separately, as the package fencing does.
func (t *Ticket) Slots() []int {
	if t.slots == nil && isSemaphore(t.limit) {
		return []int{t.slot}
	}
	return slices.Clone(t.slots)
}

// Shared reports whether the ticket is a reader's.
func (t *Ticket) Shared() bool { return t.limit == wire.SharedLimit }

// Lease returns the length of the lease.
func (t *Ticket) Lease() time.Duration { return seconds(t.lease) }

// Domain returns the name of the cluster lifetime that granted the ticket.
func (t *Ticket) Domain() string { return t.domain.Name }

// Context returns the context for the work under the lock. It ends when the lease is lost, and
// [context.Cause] then returns an [ErrLeaseLost] with the reason. It also ends when the ticket is released or
// detached. It has the values of the context that asked for the lock, but does not end with it.
//
// This context looks at the clock whenever it is asked, but one that derives from it does not. After the process
// was frozen, a derived context can therefore look alive for a moment. Check [Ticket.Err] before a step that
// fencing does not protect.
func (t *Ticket) Context() context.Context { return t.context }

// Held reports whether the lock is held: the ticket is not released, detached or lost, and its lease is certain
// to be running.
func (t *Ticket) Held() (held bool) {
	t.broker.do(func(*engine) { held = t.held() })
	return held
}

// Err returns an [ErrLeaseLost] if the lease was lost, and otherwise nil. A release is no loss.
func (t *Ticket) Err() error {
	var lost *Error
	t.broker.do(func(*engine) { lost = t.lost })
	return lost.orNil()
}

// Remaining returns how long the lease is certain to last without another extension. It is 0 unless the
// ticket is [Ticket.Held], or its release has failed and cannot have taken effect, as after [ErrDenied].
func (t *Ticket) Remaining() (left time.Duration) {
	t.broker.do(func(e *engine) {
		if t.held() || t.lost == nil && !t.over && t.release == nil && !t.inLimbo {
			left = t.leaseEnd() - e.now
		}
	})
	return left
}

// Extend restarts the lease with the given length. It never shortens a lease or revives a lost one. It is
// needed only with AutoExtend(false), or before a pause that is longer than the lease.
//
// It fails with [ErrLeaseLost], or with [ErrIO] if no leader answers within 5 s.
func (t *Ticket) Extend(ctx context.Context, lease time.Duration) error {
	length, err := t.broker.checkLease(ctx, lease)
	if err != nil {
		return err
	}
	var r *result[struct{}]
	t.broker.do(func(e *engine) { r = e.extend(t.valuesOfCall(ctx), t, length) })
	return await(ctx, r, "the extension", t)
}

// Release ends the ticket's context, gives the lock back and waits for the leader's reply.
//
// It returns an [ErrLeaseLost] if the lock had ended earlier, which means that the work was not protected to
// its end. It returns an [ErrIO] if no leader answers within 5 s; the call can then be repeated. Otherwise a
// repeated call returns the first result. If the broker had to send the release twice, "not held" counts as
// success, because the first one may have worked. A revocation at that moment goes unnoticed.
//
// A context that has already ended is ignored, because that is how deferred calls meet it. If it ends during
// the call, Release returns its error and the release continues in the background. The release itself ends every
// context that derives from the ticket's, so only the deadline of such a context counts.
func (t *Ticket) Release(ctx context.Context) error {
	return t.releaseAndWait(ctx, t.confirm)
}

// ReleaseNoWait is like [Ticket.Release] but returns without the leader's reply, which saves a round trip. It
// reports only a loss that is already known. [Broker.Close] waits for the release, and this broker's next request
// for the key is never refused because of it.
func (t *Ticket) ReleaseNoWait() error {
	return t.releaseAndWait(context.Background(), false)
}

func (t *Ticket) releaseAndWait(ctx context.Context, confirm bool) error {
	values, ended := t.valuesOfCall(ctx), ctx.Err() != nil
	deadline, bounded := ctx.Deadline()
	if ended || ctx.Value(t.context) != nil {
		ctx = context.Background()
		if bounded && !ended {
			var cancel context.CancelFunc
			ctx, cancel = context.WithDeadline(ctx, deadline)
			defer cancel()
		}
	}
	var r *result[struct{}]
	t.broker.do(func(e *engine) { r = e.release(values, t, confirm) })
	return await(ctx, r, "the release", t)
}

func await(ctx context.Context, r *result[struct{}], what string, t *Ticket) error {
	select {
	case <-r.done:
	case <-ctx.Done():
		if err := t.Err(); err != nil {
			return err
		}
		if !isClosed(r.done) {
			return interrupted(ctx, "waiting for "+what+" of "+quoted(t.keys))
		}
	}
	return r.err.orNil()
}

// Do calls work and then releases the ticket, also if work panics. The work's context ends when the lease is
// lost or when ctx ends. Do returns the errors of both the work and the release, so work that ends after a
// loss always gets an [ErrLeaseLost].
func (t *Ticket) Do(ctx context.Context, work func(context.Context, *Ticket) error) (err error) {
	defer func() {
		if released := t.Release(context.WithoutCancel(ctx)); released != nil && !errors.Is(err, released) {
			err = errors.Join(err, released)
		}
	}()
	inner, stop := t.context.forWork(ctx)
	defer stop()
	return work(inner, t)
}

// Detach stops looking after the ticket without releasing it, so that another program can [Broker.Adopt] it
// before its lease ends. The ticket's context ends, and Release then does nothing.
func (t *Ticket) Detach() {
	t.broker.do(func(e *engine) { e.detach(t) })
}

func (t *Ticket) leaseEnd() instant { return instant(t.end.Load()) }

// expireUnattended ends the ticket on time although the broker's timer goroutine has stopped.
func (t *Ticket) expireUnattended() {
	time.AfterFunc(min(t.leaseEnd()-elapsed(), time.Second), func() {
		if t.Remaining() > 0 {
			t.expireUnattended()
		}
	})
}
