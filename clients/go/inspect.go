package ticketing

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"slices"
	"time"

	"ticketing/internal/wire"
)

// KeyState says who holds and awaits a key.
type KeyState struct {
	Key string
	// Holders lists the oldest 64 of HolderCount holders.
	Holders     []Holder
	HolderCount int
	Waiting     int
	// BlockedBy is set if the key is free but reserved by a waiting key set. It is the key that the set waits for.
	BlockedBy string
	// Version changes whenever the holders do.
	Version uint64
	// InUse is the sum of all holders' weights, so for a semaphore it is the number of permits in use.
	InUse int
	// Pause is set while an operator has paused the key.
	Pause *Pause
	// PoolLimit is the limit that an operator has set for the pool with this name. It is 0 if there is no such pool.
	PoolLimit int
}

// A Holder is one grant of a key.
type Holder struct {
	Token      uint64
	Name, Note string
	// Keys lists the keys of a key set, if the client token covers them all.
	Keys                   []string
	Held, Lease, LeaseLeft time.Duration
	Shared                 bool
	// Limit is 0 unless the holder has a semaphore's permit, whose number is Slot.
	Limit, Slot int
	// Weight is the number of its permits, of which Slot is the lowest. It is 1 for a lock or a reader.
	Weight int
}

func newKeyState(key string, s *wire.State, explained causes) *KeyState {
	state := &KeyState{
		Key: key, HolderCount: int(s.HolderCount), Waiting: int(s.Waiting), BlockedBy: s.BlockedBy, Version: s.Version,
		InUse: int(s.InUse), Pause: explained.pause(),
	}
	if pool := explained[wire.Pool]; pool != nil {
		state.PoolLimit = int(pool.Number)
	}
	for _, h := range s.Holders {
		holder := Holder{
			Token: h.Token, Name: h.Name, Note: h.Note, Keys: h.Keys, Shared: h.Limit == wire.SharedLimit,
			Held: time.Duration(h.HeldMS) * time.Millisecond, LeaseLeft: time.Duration(h.LeftMS) * time.Millisecond,
			Lease: seconds(uint16(h.Lease)), Weight: int(h.Weight),
		}
		if !holder.Shared {
			holder.Limit, holder.Slot = int(h.Limit), int(h.Slot)
		}
		state.Holders = append(state.Holders, holder)
	}
	return state
}

// Inspect returns a key's current state without locking it. It fails with [ErrNotConnected] if no leader
// answers within 5 s.
func (b *Broker) Inspect(ctx context.Context, key string) (*KeyState, error) {
	q, err := b.poll(ctx, key, wire.AtOnce, 0, inspectTimeout)
	if err != nil {
		return nil, err
	}
	return q.value, nil
}

// Watch yields a key's state now and after each change of its holders. It waits through outages, and a slow loop
// skips to the newest state. It ends by yielding an error: that of ctx, or one that waiting cannot cure.
//
// A pause or a new limit of a pool is no change of the holders, so it shows only with the next one.
func (b *Broker) Watch(ctx context.Context, key string) iter.Seq2[*KeyState, error] {
	return func(yield func(*KeyState, error) bool) {
		version, refusals := uint64(wire.AtOnce), 0
		for {
			q, err := b.poll(ctx, key, version, 0, pollTimeout)
			// The error of an ended context wraps its cause, which may be of any kind.
			switch _, own := err.(*Error); {
			case own && errors.Is(err, ErrBusy):
				refusals++
				sleep(ctx, min(backoffMin<<min(refusals-1, 5), backoffMax))
			case own && errors.Is(err, ErrNotConnected):
			case err != nil:
				yield(nil, err)
				return
			case q.value.Version != version:
				version, refusals = q.value.Version, 0
				if !yield(q.value, nil) {
					return
				}
			}
		}
	}
}

func (b *Broker) poll(ctx context.Context, key string, version, token uint64, limit time.Duration) (*inspection, error) {
	if err := checkKey(key); err != nil {
		return nil, err
	}
	if ctx.Err() == nil {
		var q *inspection
		b.do(func(e *engine) { q = e.inspect(key, version, token, limit) })
		select {
		case <-q.done:
			if q.err != nil {
				b.do(func(e *engine) { e.noteOutage(q.err) })
			}
			return q, q.err.orNil()
		case <-ctx.Done():
			b.do(func(e *engine) { e.endInspection(q, nil, nil) })
		}
	}
	return nil, interrupted(ctx, fmt.Sprintf("inspecting %q", key))
}

// Adopt takes over a grant that another program has detached, with all of its keys or slots, and restarts its lease.
// It fails with [ErrLeaseLost] if the token no longer holds the key. Of the options it uses only [Lease], which cannot
// shorten the grant's own, [AutoExtend], [AutoExtendFor] and [ConfirmRelease].
func (b *Broker) Adopt(ctx context.Context, key string, token uint64, options ...Option) (*Ticket, error) {
	r, invalidOption := b.newRequest(ctx, []string{key}, append([]Option{Lease(time.Second)}, options...))
	if invalidOption != nil {
		return nil, invalidOption
	}
	if !wire.ValidToken(token) {
		return nil, invalid("token", token, "from 1 to 2^62 - 1")
	}
	q, err := b.poll(ctx, key, wire.AtOnce, token, inspectTimeout)
	if err != nil {
		return nil, err
	}
	var adopted *result[*Ticket]
	b.do(func(e *engine) { adopted = e.adopt(valuesOf(ctx), q, &r) })
	select {
	case <-adopted.done:
	case <-ctx.Done():
		b.do(func(*engine) {
			if !isClosed(adopted.done) {
				adopted.set(nil, nil)
			}
		})
	}
	if adopted.value == nil && adopted.err == nil {
		return nil, interrupted(ctx, fmt.Sprintf("adopting %q", key))
	}
	return adopted.value, adopted.err.orNil()
}

// explainTimeout adds to an error who was in the way, if the leader says so quickly.
func (b *Broker) explainTimeout(a *acquire) {
	err, r := a.err, &a.request
	for _, t := range r.outer {
		if i := slices.IndexFunc(t.keys, func(key string) bool { return slices.Contains(r.frame.Keys, key) }); i >= 0 {
			err.message += fmt.Sprintf(": the caller already holds %q, and locks are not re-entrant; "+
				"use the ticket that it has", t.keys[i])
			return
		}
	}
	if err.Unavailable || !a.everSent() {
		return
	}
	var asked []*inspection
	var tooLate <-chan time.Time
	b.do(func(e *engine) {
		if a.byContext {
			tooLate = time.After(max(a.deadline-e.now, 0) + holderTimeout)
		}
		for _, key := range r.frame.Keys {
			if q := e.explain(key, a.began); q != nil {
				asked = append(asked, q)
			}
		}
	})
answers:
	for _, q := range asked {
		select {
		case <-q.done:
		case <-tooLate:
			break answers
		}
		if s := q.value; s != nil && s.Pause != nil && !a.try() {
			// The call ended before the leader's reply, which would have named the pause.
			err.withPause(new(*s.Pause))
			return
		}
		if s := q.value; s != nil && (len(s.Holders) > 0 || s.BlockedBy != "" && err.State == nil) {
			if err.State = s; len(s.Holders) > 0 {
				break
			}
		}
	}
	if err.State != nil {
		own := *err.State // Other timeouts share the inspection.
		own.Holders, err.State = slices.Clone(own.Holders), &own
		err.message += ": " + err.State.describe(&r.frame)
	}
}

func (s *KeyState) describe(asked *wire.Acquire) string {
	if len(s.Holders) == 0 {
		return fmt.Sprintf("%q is reserved by a key set that waits for %q", s.Key, s.BlockedBy)
	}
	h := s.Holders[0]
	text := fmt.Sprintf("%q has been held by %q for %v", s.Key, cmp.Or(h.Name, "a client"), h.Held)
	if h.Note != "" {
		text += fmt.Sprintf(" with the note %q", h.Note)
	}
	if s.HolderCount > 1 {
		text += fmt.Sprintf(", and by %d more", s.HolderCount-1)
	}
	if h.Limit != 0 && (asked.Weight > 1 || s.InUse != s.HolderCount) {
		text += fmt.Sprintf("; %d of %d permits are in use, and this call needs %d",
			s.InUse, cmp.Or(s.PoolLimit, h.Limit), max(asked.Weight, 1))
	}
	if asked.Limit == wire.SharedLimit && h.Shared && s.Waiting > 0 {
		text += "; a waiting writer stops later readers"
	}
	return text
}
