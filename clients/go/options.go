package ticketing

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"ticketing/internal/wire"
)

// DefaultLease is the lease of a lock without the [Lease] option.
const DefaultLease = 30 * time.Second

// An Option changes one request for a lock.
type Option func(*options)

type options struct {
	wait        time.Duration // 0 tries once
	lease       time.Duration
	budget      time.Duration
	limit       *int
	weight      *int
	maxWaiting  *int
	shared      bool
	pool        bool
	otherLimits bool
	note        string
	extendFor   time.Duration // 0 turns automatic extension off
	unconfirmed bool
	outer       []*Ticket
}

// Lease sets how long the lock outlives a holder that has crashed or is cut off. It is rounded up to whole
// seconds, and may be up to 250 s. The work may take longer, because the broker extends the lease.
func Lease(d time.Duration) Option { return func(o *options) { o.lease = d } }

// MaxWait bounds the wait without a deadline in the context, for when that context also governs the work. The call
// ends with the leader's reply, or 0.5 s and a round trip after d if the leader is silent.
// MaxWait(0) tries once, like [Broker.TryLock].
func MaxWait(d time.Duration) Option { return func(o *options) { o.wait = d } }

// MaxWaiting refuses the call at once, without a request, if n calls with this option already wait for one of its keys
// in this broker. n must be 1 or more. Use it for buyers in a rush, who would otherwise slow the holders down.
//
// A call counts until it is granted, fails or is cancelled. The refusal matches [ErrTimeout] and [ErrBusy], and
// [ErrUnavailable] during an outage. It says nothing about the key, which may be free. [Broker.Lead] ignores it.
func MaxWaiting(n int) Option { return func(o *options) { o.maxWaiting = &n } }

func withoutMaxWaiting(o *options) { o.maxWaiting = nil }

// MinWorkBudget refuses a grant that has less than d of its lease left on arrival, with [ErrInsufficientLease].
func MinWorkBudget(d time.Duration) Option { return func(o *options) { o.budget = d } }

// Shared asks to be one of the key's readers, which exclude only writers.
func Shared() Option { return func(o *options) { o.shared = true } }

// Semaphore asks for one of limit permits, or for several with [Weight]. The limit is from 1 to 10,000, and all users
// of the key must give the same one. If an operator has made the name a pool, the limits may differ, and the call gets
// only slots below its own.
func Semaphore(limit int) Option { return func(o *options) { o.limit = &limit } }

// Pool is like [Semaphore], but uses the limit that an operator has set with `ticketing pool set`.
//
// The call fails with [ErrConflict] if there is no such pool, with [ErrBusy] if the pool has fewer permits in service
// than the call's [Weight], and with [ErrUnsupported] until the cluster's upgrade to 3.0 is finished.
func Pool() Option { return func(o *options) { o.pool = true } }

// Weight asks for n permits of a [Semaphore] or a [Pool], from 1 to its limit. The default is 1. The call gets all of
// them or none, under one lease and one fencing token, and later calls wait behind it. [Ticket.Slots] says which permits
// it got.
//
// The call fails with [ErrInvalidInput] for another n or another kind of lock, and with [ErrDenied] if n is above the
// client token's quota. Above 1, it fails with [ErrUnsupported] until the cluster's upgrade to 2.0 is finished.
func Weight(n int) Option { return func(o *options) { o.weight = &n } }

// AllowOtherLimits lets a [Semaphore] request wait among holders with another limit, instead of failing with
// [ErrConflict]. Use it while a deployment changes the limit.
func AllowOtherLimits() Option { return func(o *options) { o.otherLimits = true } }

// Note shows up to 256 bytes of text to whoever inspects the key, such as an elected leader's address.
func Note(text string) Option { return func(o *options) { o.note = text } }

// AutoExtend says whether the broker extends the lease until it is released. The default is true.
func AutoExtend(on bool) Option {
	if on {
		return AutoExtendFor(never)
	}
	return AutoExtendFor(0)
}

// AutoExtendFor stops automatic extension d after the grant, so that hung work cannot hold its lock for ever. The lock
// is then lost within one more lease, unless the work calls [Ticket.Extend]. It replaces an earlier [AutoExtend].
func AutoExtendFor(d time.Duration) Option { return func(o *options) { o.extendFor = d } }

// ConfirmRelease says whether [Ticket.Release] waits for the leader's reply. The default is true. With false,
// it acts like [Ticket.ReleaseNoWait].
func ConfirmRelease(on bool) Option { return func(o *options) { o.unconfirmed = !on } }

// Inside names locks that the caller holds while it waits. The request may then pass waiters that wait for
// those locks, which would otherwise be a deadlock. A context that derives from [Ticket.Context] names its
// ticket already.
func Inside(outer ...*Ticket) Option {
	return func(o *options) { o.outer = append(o.outer, outer...) }
}

// A request is the validated form of a call's keys and options.
type request struct {
	options
	broker    *Broker
	frame     wire.Acquire
	byContext bool // the wait ends at the deadline of the caller's context

	// Once sets these. Its next try must not mistake this one's unseen grant for another holder, so the cancel or
	// release of that grant continues for as long as tries do.
	insistUntil instant
	markerEnd   instant // the end of the hold, in the request for a marker
	job         string  // the job's key, in the request for a marker
}

func isSemaphore(limit uint16) bool { return limit != 0 && limit != wire.SharedLimit }

func (b *Broker) newRequest(ctx context.Context, keys []string, given []Option) (r request, err *Error) {
	r.broker, r.wait, r.lease, r.extendFor = b, never, DefaultLease, never
	for _, option := range given {
		option(&r.options)
	}
	f := &r.frame
	if f.Keys, err = checkKeys(keys); err != nil {
		return r, err
	}
	if f.Lease, err = b.checkLease(ctx, r.lease); err != nil {
		return r, err
	}
	b.checkUnit(ctx, "the limit of AutoExtendFor", r.extendFor)
	permits := r.limit != nil || r.pool
	switch {
	case r.extendFor < 0:
		return r, invalid("auto_extend", r.extendFor, "0 or more")
	case r.wait < 0:
		return r, invalid("wait", r.wait, "0 or more")
	case r.maxWaiting != nil && *r.maxWaiting < 1:
		return r, invalid("max_waiting", *r.maxWaiting, "1 or more")
	case r.budget < 0 || r.budget > seconds(f.Lease):
		return r, invalid("min_work_budget", r.budget, fmt.Sprintf("from 0 to the lease of %d s", f.Lease))
	case !wire.ValidNote(r.note):
		return r, invalid("note", r.note, "at most 256 bytes of UTF-8 without control characters")
	case r.limit != nil && (*r.limit < 1 || *r.limit > wire.MaxPermits):
		return r, invalid("limit", *r.limit, "from 1 to 10000")
	case r.limit != nil && r.shared:
		return r, invalid("limit", *r.limit, "absent for a reader; use Semaphore or Shared, not both")
	case r.limit != nil && r.pool:
		return r, invalid("limit", *r.limit, "absent for a pool; use Semaphore or Pool, not both")
	case r.shared && r.pool:
		return r, invalid("shared", true, "absent for a pool; use Shared or Pool, not both")
	case r.weight != nil && !permits:
		return r, invalid("weight", *r.weight, "absent for a lock or a reader; add Semaphore or Pool, or omit Weight")
	case r.weight != nil && r.pool && (*r.weight < 1 || *r.weight > wire.MaxPermits):
		return r, invalid("weight", *r.weight, "from 1 to the pool's limit")
	case r.weight != nil && r.limit != nil && (*r.weight < 1 || *r.weight > *r.limit):
		return r, invalid("weight", *r.weight, fmt.Sprintf("from 1 to the limit of %d", *r.limit))
	case !permits && r.otherLimits:
		return r, invalid("limit", nil, "set with Semaphore if AllowOtherLimits is used")
	case len(f.Keys) > 1 && (permits || r.shared):
		return r, invalid("keys", quoted(keys), "1 key for a reader or a semaphore")
	case r.shared:
		f.Limit = wire.SharedLimit
	case r.pool:
		f.Limit, f.Pool = wire.MaxPermits, true
	case r.limit != nil:
		f.Limit = uint16(*r.limit)
	}
	if r.weight != nil {
		f.Weight = uint16(*r.weight)
	}
	f.OtherLimits, f.Note = r.otherLimits, r.note
	if t, ok := ctx.Value(ticketKey{}).(*Ticket); ok {
		r.outer = append(r.outer, t)
	}
	r.outer = b.stillHeld(r.outer)
	for _, t := range r.outer[:min(len(r.outer), wire.MaxHolds)] {
		f.Holds = append(f.Holds, t.token)
	}
	return r, nil
}

// stillHeld returns those of the tickets and their own outer tickets that this broker holds, oldest first.
func (b *Broker) stillHeld(tickets []*Ticket) []*Ticket {
	var held []*Ticket
	for _, t := range tickets {
		if t != nil {
			held = append(held, t)
			for _, outer := range t.outer {
				held = append(held, outer.ticket.Load())
			}
		}
	}
	held = slices.DeleteFunc(held, func(t *Ticket) bool { return t == nil || t.broker != b || !t.Held() })
	slices.SortFunc(held, func(a, b *Ticket) int { return cmp.Compare(a.token, b.token) })
	return slices.Compact(held)
}

func checkKey(key string) *Error {
	if !wire.ValidKey(key) {
		err := invalid("key", key, "1 to 128 bytes of UTF-8 without spaces or line breaks")
		err.message += "; KeyOf makes a key from any name"
		return err
	}
	return nil
}

// checkKeys returns a copy of the keys without repeats.
func checkKeys(keys []string) (distinct []string, err *Error) {
	for _, key := range keys {
		if err := checkKey(key); err != nil {
			return nil, err
		}
		if len(distinct) <= wire.MaxKeys && !slices.Contains(distinct, key) {
			distinct = append(distinct, key)
		}
	}
	if len(distinct) == 0 || len(distinct) > wire.MaxKeys {
		return nil, invalid("keys", fmt.Sprintf("%d keys", len(keys)), "1 to 16 distinct keys")
	}
	return distinct, nil
}

func (b *Broker) checkLease(ctx context.Context, lease time.Duration) (uint16, *Error) {
	if lease <= 0 || lease > wire.MaxLeaseSeconds*time.Second {
		err := invalid("lease", lease, "from 1 to 250 s")
		if lease > 0 {
			err.message += fmt.Sprintf("; for longer work, lock with a short lease and AutoExtendFor(%d*time.Second), "+
				"which extends it for that long", lease/time.Second)
		}
		return 0, err
	}
	b.checkUnit(ctx, "the lease", lease)
	return wholeSeconds(lease), nil
}

// checkUnit warns once about a number without a unit, which Go takes for nanoseconds.
func (b *Broker) checkUnit(ctx context.Context, what string, d time.Duration) {
	if d <= 0 || d >= time.Millisecond || b.warnedOfUnit.Swap(true) {
		return
	}
	message := fmt.Sprintf("%s is only %d ns, so the lock may end much earlier than you intend; "+
		"give it a unit, as in %d*time.Second", what, d, d)
	b.do(func(e *engine) { e.report.log(valuesOf(ctx), slog.LevelWarn, message) })
}
