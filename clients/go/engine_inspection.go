package ticketing

import (
	"container/list"
	"context"
	"errors"
	"fmt"
	"time"

	"ticketing/internal/wire"
)

// An inspection asks for a key's state. It changes nothing, so it simply follows the current session.
// A leader check stays on one session instead.
type inspection struct {
	result[*KeyState]
	key            string
	version, token uint64
	isCheck        bool
	then           []func() // these run when the inspection has ended

	element  *list.Element
	session  *session
	id       uint64
	sentAt   instant
	causes   causes // of the reply to the latest request
	refusals int
	pause    timer
	deadline timer
	domain   wire.Domain // of the reply
	slots    []int       // of the weighted grant whose token it names
}

func (e *engine) inspect(key string, version, token uint64, limit time.Duration) *inspection {
	q := &inspection{result: newResult[*KeyState](), key: key, version: version, token: token}
	if err := e.admit(e.inspections.Len()); err != nil {
		q.set(nil, err)
		return q
	}
	q.pause.run = func() { e.sendInspection(q) }
	q.deadline.run = func() {
		e.endInspection(q, nil, newError(ErrNotConnected, "cannot inspect %q: %s", key, e.whyNoLeader()))
	}
	e.timers.set(&q.deadline, e.now+limit)
	q.element = e.inspections.PushBack(q)
	e.sendInspection(q)
	return q
}

func (e *engine) sendInspection(q *inspection) {
	s := e.current
	if s != nil && s != q.session && !q.isCheck && !q.pause.running() && !isClosed(q.done) {
		e.writeInspection(q, s)
	}
}

func (e *engine) writeInspection(q *inspection, s *session) {
	e.leaveSession(q)
	q.session, q.id, q.sentAt, q.causes = s, e.newID(), e.now, nil
	s.inspections[q.id] = q
	e.write(s, wire.AppendInspect(s.output, q.id, q.version, q.token|wire.WeightsBit, q.key))
}

func (e *engine) leaveSession(q *inspection) {
	if s := q.session; s != nil {
		delete(s.inspections, q.id)
		s.abandoned.add(q.id, e.now)
		q.session = nil
	}
}

func (e *engine) inspectionAnswered(q *inspection, r *wire.Reply) error {
	if r.Text != q.key {
		return errWrongKey
	}
	if r.Op != wire.Inspected && r.Op != wire.NotLeading && r.Op != wire.Busy && r.Op != wire.Denied {
		return fmt.Errorf("reply %q does not answer an inspection", r.Op)
	}
	if q.token != 0 && r.State != nil && len(r.State.Holders) > 0 {
		h := r.State.Holders[0]
		if q.slots = h.Slots; h.Weight > 1 && h.Slots == nil {
			return errors.New("the state of a weighted grant lacks its slots")
		}
	}
	s := q.session
	delete(s.inspections, q.id)
	q.session, q.domain = nil, s.Domain
	switch {
	case r.Op == wire.Inspected:
		e.endInspection(q, newKeyState(r.Text, r.State, q.causes), nil)
	case q.isCheck && r.Op == wire.NotLeading:
		e.notLeading(s)
		e.endInspection(q, nil, errCheckFailed)
	case q.isCheck:
		e.endInspection(q, nil, nil)
	case r.Op == wire.NotLeading:
		q.refusals++
		e.timers.set(&q.pause, e.now+retryDelay(q.refusals))
		e.notLeading(s)
	case r.Op == wire.Busy:
		e.endInspection(q, nil, newError(ErrBusy, "cannot inspect %q: the leader has too many open inspections; "+
			"try again later", q.key))
	case r.Op == wire.Denied:
		e.endInspection(q, nil, deniedError(q.causes[wire.OutOfScope], q.key))
	}
	return nil
}

func (e *engine) endInspection(q *inspection, state *KeyState, err *Error) {
	if !isClosed(q.done) {
		e.leaveSession(q)
		e.timers.stop(&q.pause)
		e.timers.stop(&q.deadline)
		e.inspections.Remove(q.element)
		q.set(state, err)
		for _, f := range q.then {
			f()
		}
		q.then = nil
	}
}

func (e *engine) failInspections(err *Error) {
	for _, q := range snapshot[*inspection](&e.inspections) {
		e.endInspection(q, nil, err)
	}
}

// adopt extends the grant that an inspection has found, because only an extension bounds its lease on this clock.
// If the caller sets the result first, the grant is left to expire.
func (e *engine) adopt(values context.Context, q *inspection, r *request) *result[*Ticket] {
	adopted := newResult[*Ticket]()
	gone := newError(ErrLeaseLost, "cannot adopt %q: token %d no longer holds it; take the lock again", q.key, q.token)
	holders := q.value.Holders
	if e.draining {
		gone = closedError()
	}
	if e.draining || len(holders) != 1 || holders[0].Token != q.token || q.domain != e.domain {
		adopted.set(nil, gone)
		return &adopted
	}
	h := holders[0]
	t := &Ticket{
		keys: h.Keys, token: h.Token, limit: uint16(h.Limit), slot: h.Slot, slots: q.slots,
		lease: max(wholeSeconds(h.Lease), r.frame.Lease),
	}
	if h.Shared {
		t.limit = wire.SharedLimit
	}
	if len(t.keys) == 0 {
		t.keys = []string{q.key}
	}
	c := &command{op: opExtend, id: t.token, key: q.key, lease: t.lease, ticket: t, values: values}
	c.then(func(held bool, err *Error) {
		switch {
		case isClosed(adopted.done):
		case err != nil:
			adopted.set(nil, err)
		case e.draining:
			adopted.set(nil, closedError())
		case !held || e.now >= t.leaseEnd():
			adopted.set(nil, gone)
		default:
			e.hold(values, t, r, t.leaseEnd())
			adopted.set(t, nil)
		}
	})
	e.submit(c)
	return &adopted
}
