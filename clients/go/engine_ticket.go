package ticketing

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"slices"

	"ticketing/internal/wire"
)

// holding is the part of a Ticket that belongs to the engine.
type holding struct {
	since      instant
	timer      timer
	autoExtend bool
	renewUntil instant // the limit of AutoExtendFor
	renewAfter instant // delays an automatic extension after a failed one
	extensions []*command

	lost       *Error
	expired    bool // lost by the clock, so the leader may still count the key as held
	givenUp    bool // Release or Detach was called
	over       bool // released or detached
	release    *command
	released   *result[struct{}]
	inLimbo    bool // an unanswered release may have taken effect
	unproven   bool // the release counts as a success, although the leader's reply was "not held"
	endCounted bool
}

// held is the one definition of holding a lock. The engine has already turned an expiry into a loss.
func (h *holding) held() bool { return h.lost == nil && !h.givenUp }

// hold starts looking after a ticket.
func (e *engine) hold(values context.Context, t *Ticket, r *request, end instant) {
	t.broker, t.domain, t.confirm = r.broker, e.domain, !r.unconfirmed
	for _, outer := range r.outer {
		t.outer = append(t.outer, outer.context)
	}
	t.since, t.autoExtend, t.renewUntil = e.now, r.extendFor > 0, e.now+min(r.extendFor, never-e.now)
	t.end.Store(int64(end))
	t.context = newTicketContext(values, t)
	t.timer.run = func() { e.tend(t) }
	e.tickets[t], e.held[t] = struct{}{}, struct{}{}
	e.tend(t)
}

// tend expires or extends a ticket if that is due, and sets its timer.
func (e *engine) tend(t *Ticket) {
	if t.lost != nil || t.over || t.release != nil {
		return
	}
	end := t.leaseEnd()
	if e.now >= end {
		switch t.expired = true; {
		case t.renewUntil == t.since:
			e.lose(t, fmt.Sprintf("it ran out after %.0f s, because AutoExtend is off; turn that on, or use a longer Lease",
				(end-t.since).Seconds()))
		case !t.autoExtend:
			e.lose(t, "it expired")
		case end >= t.renewUntil && len(t.extensions) == 0:
			e.lose(t, "the client stopped extending it at your AutoExtendFor limit; raise that limit, or shorten the work")
		default:
			e.lose(t, "no extension was confirmed in time")
		}
		return
	}
	renewAt := max(end-seconds(t.lease)*2/3, t.renewAfter)
	if !t.autoExtend || len(t.extensions) > 0 || e.now >= t.renewUntil {
		e.timers.set(&t.timer, end)
	} else if e.now < renewAt {
		e.timers.set(&t.timer, min(renewAt, end))
	} else {
		e.timers.set(&t.timer, end)
		// It needs no deadline, because the end of the lease stops it.
		e.submit(e.newExtension(t.context.values, t, t.lease, never))
	}
}

// verify asks the leader at once whether a ticket is still held. An extension restarts the whole lease, so a ticket
// that should run out is only inspected.
func (e *engine) verify(t *Ticket) {
	if !t.held() || e.closing {
		return
	}
	if t.autoExtend && e.now < t.renewUntil {
		e.submit(e.newExtension(t.context.values, t, t.lease, never))
		return
	}
	end := t.leaseEnd()
	q := e.inspect(t.Key(), wire.AtOnce, t.token, end-e.now)
	q.then = append(q.then, func() {
		switch {
		case q.value == nil || !t.held():
		case len(q.value.Holders) == 0:
			e.lose(t, notHeld)
		case t.leaseEnd() == end: // Otherwise the caller has extended it meanwhile.
			t.end.Store(int64(min(end, q.sentAt+certain(q.value.Holders[0].LeaseLeft))))
			e.tend(t)
		}
	})
}

func (e *engine) newExtension(values context.Context, t *Ticket, lease uint16, deadline instant) *command {
	c := &command{op: opExtend, id: t.token, key: t.Key(), lease: lease, ticket: t, values: values, deadline: deadline}
	t.extensions = append(t.extensions, c)
	c.then(func(held bool, err *Error) {
		t.extensions = slices.DeleteFunc(t.extensions, func(other *command) bool { return other == c })
		if t.givenUp || e.closing {
			return
		}
		if t.lost != nil {
			e.report.event(values, t.keys, Event{Kind: EventExtended, Detail: "unanswered"})
			return
		}
		e.report.event(values, t.keys, Event{Kind: EventExtended, Detail: outcome("extended", held, err)})
		if err != nil {
			e.report.log(values, slog.LevelWarn, "cannot extend a lease", "key", t.Key(), "reason", err.message)
			t.renewAfter = e.now + seconds(t.lease)/12
			t.autoExtend = t.autoExtend && err.Kind != ErrDenied
		} else if !held {
			e.lose(t, notHeld)
		}
		e.tend(t)
	})
	return c
}

const notHeld = "the leader says that it has expired or was revoked"

var errGivenUp = invalid("ticket", "(released or detached)", "held to be extended; take the lock again")

// extend restarts a lease on the caller's request.
func (e *engine) extend(values context.Context, t *Ticket, lease uint16) *result[struct{}] {
	r := newResult[struct{}]()
	switch {
	case t.givenUp:
		r.set(struct{}{}, errGivenUp)
	case t.lost != nil:
		r.set(struct{}{}, t.lost)
	case e.closing:
		r.set(struct{}{}, closedError())
	default:
		c := e.newExtension(values, t, lease, 0)
		c.then(func(_ bool, err *Error) { r.set(struct{}{}, cmp.Or(err, t.lost)) })
		e.submit(c)
	}
	return &r
}

// prolong moves the end of a lease forwards. It never revives one.
func (e *engine) prolong(t *Ticket, end instant) {
	if t.lost == nil && end > t.leaseEnd() {
		t.end.Store(int64(end))
	}
}

// stopExtending ends automatic extension, and fails the open extensions.
func (e *engine) stopExtending(t *Ticket, err *Error) {
	t.autoExtend = false
	for len(t.extensions) > 0 {
		e.finish(t.extensions[0], false, err)
	}
}

func (e *engine) lose(t *Ticket, reason string) {
	if t.lost != nil || t.over {
		return
	}
	t.lost = newError(ErrLeaseLost, "the lease of %s was lost: %s; another caller may hold the lock, "+
		"so stop the work", quoted(t.keys), reason)
	t.context.end(t.lost)
	if t.autoExtend {
		e.report.log(t.context.values, slog.LevelWarn, "a lease was lost", "key", t.Key(), "token", t.token, "reason", reason)
	}
	e.forget(t)
	e.stopExtending(t, t.lost)
	e.countEnd(t.context.values, t, "not_held")
}

func (e *engine) forget(t *Ticket) {
	e.timers.stop(&t.timer)
	delete(e.tickets, t)
	e.endHold(t)
}

func (e *engine) endHold(t *Ticket) {
	delete(e.held, t)
}

func (e *engine) countEnd(values context.Context, t *Ticket, how string) {
	if !t.endCounted {
		t.endCounted = true
		e.report.event(values, t.keys, Event{Kind: EventEnded, Detail: how, Duration: e.now - t.since})
	}
}

// giveUp tells the work that the lock is about to end.
func (e *engine) giveUp(t *Ticket) {
	t.givenUp = true
	t.context.end(nil)
	e.endHold(t)
	e.stopExtending(t, errGivenUp)
}

func (e *engine) detach(t *Ticket) {
	if !t.givenUp {
		e.giveUp(t)
		t.over = true
		e.forget(t)
		e.countEnd(t.context.values, t, "detached")
	}
}

// release ends a ticket. Without confirm, the result is ready at once.
func (e *engine) release(values context.Context, t *Ticket, confirm bool) *result[struct{}] {
	e.giveUp(t)
	known := t.lost
	switch {
	case t.lost != nil:
		if t.expired && t.domain == e.domain && !e.closing {
			t.expired = false
			e.sendRelease(values, t)
			e.markUnconfirmed(t.release, t.keys)
		}
	case t.over:
	case t.release == nil && e.closing:
		known = closedError()
	default:
		if t.release == nil {
			e.sendRelease(values, t)
		}
		if confirm {
			return t.released
		}
		t.over = true
		e.forget(t)
		e.markUnconfirmed(t.release, t.keys)
	}
	r := newResult[struct{}]()
	r.set(struct{}{}, known)
	return &r
}

func (e *engine) sendRelease(values context.Context, t *Ticket) {
	c, r := &command{op: opRelease, id: t.token, key: t.Key(), ticket: t, values: values}, newResult[struct{}]()
	t.release, t.released = c, &r
	// The work has ended within the lease, so an expiry during the release is no loss.
	e.timers.stop(&t.timer)
	c.then(func(held bool, err *Error) {
		t.release = nil
		// After an attempt whose reply went missing, "not held" is the expected answer.
		t.unproven = !held && err == nil && t.lost == nil && (t.inLimbo || c.attempts > 1)
		held = held || t.unproven
		e.countEnd(values, t, outcome("released", held, err))
		switch {
		case held:
			t.over = true
			e.forget(t)
		case err == nil:
			e.lose(t, notHeld)
			err = t.lost
		default:
			t.inLimbo = t.inLimbo || c.attempts > 0 && err.Kind != ErrDenied
			e.tend(t)
		}
		r.set(struct{}{}, err)
	})
	e.submit(c)
}

// markUnconfirmed makes later acquires of some keys follow a release or cancel, if that is still open.
func (e *engine) markUnconfirmed(c *command, keys []string) {
	if c == nil || c.finished || slices.Contains(e.unconfirmed[keys[0]], c) {
		return
	}
	for _, key := range keys {
		e.unconfirmed[key] = append(e.unconfirmed[key], c)
	}
	c.then(func(bool, *Error) {
		for _, key := range keys {
			e.unconfirmed[key] = slices.DeleteFunc(e.unconfirmed[key], func(other *command) bool { return other == c })
			if len(e.unconfirmed[key]) == 0 {
				delete(e.unconfirmed, key)
			}
		}
	})
}
