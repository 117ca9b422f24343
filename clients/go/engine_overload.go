package ticketing

import (
	"container/list"
	"time"

	"ticketing/internal/wire"
)

// Under overload, a caller that gives up must cost less than one that is served, and must not delay a hand-over.
//
// New acquires therefore pass a send window, so that a release never follows thousands of them in the socket. Once
// probeEvery acquires are open on a session, an inspection follows each further probeEvery. Its reply proves that the
// leader has read them.
const (
	probeEvery    = 256
	sendWindow    = 2 * probeEvery
	queueDelayMin = 100 * time.Millisecond // that makes the engine refuse a new call

	explainPeriod    = 500 * time.Millisecond
	explainPerKey    = 4
	explainPerPeriod = 64
)

// overload is the part of the engine that limits the cost of a rush.
type overload struct {
	throttled  list.List     // of *acquire: calls that wait for the send window, oldest first
	queueDelay time.Duration // how long the oldest of them had waited when the window last opened

	explanations map[string]explanation // of this period, by key
	periodEnd    instant
	explained    int // inspections in this period
	explaining   int // unanswered ones
}

type explanation struct {
	latest *inspection
	count  int
}

// serves reports whether a session has just proved that its node leads a majority.
func (e *engine) serves(s *session) bool {
	return s != nil && s.ExactWaits && e.leads(s) && e.now < s.servesUntil
}

// provesMajority reports whether only a leader with a majority can have sent a reply.
func (s *session) provesMajority(r *wire.Reply) bool {
	switch r.Op {
	case wire.Released, wire.NotHeld:
		return wire.ValidToken(r.ID)
	case wire.Timeout:
		a := s.acquires[r.ID]
		return a != nil && a.exact() || s.postponed[r.ID] != nil
	}
	return r.Op == wire.Granted || r.Op == wire.Permit || r.Op == wire.Extended || r.Op == wire.Inspected
}

// overdue returns the error of a call that cannot wait any longer for a session's node.
func (e *engine) overdue(a *acquire, s *session) *Error {
	switch {
	case e.serves(s):
		return a.overloaded()
	case a.try():
		return e.notConnected(a)
	}
	return e.unanswered(a)
}

func (a *acquire) overloaded() *Error {
	return newError(ErrBusy, "cannot lock %s: this program or the leader is overloaded with requests; try again later",
		quoted(a.frame.Keys))
}

// sheds reports whether a new call would spend too much of its wait before the send window.
func (e *engine) sheds(a *acquire) bool {
	if e.throttled.Len() == 0 {
		e.queueDelay = 0
	}
	if a.try() {
		return e.queueDelay > checkTimeout && e.serves(e.current)
	}
	return e.queueDelay > max(a.wait/4, queueDelayMin) && e.serves(e.current)
}

// usesWindow reports whether a call's next request must pass the send window. A repeated one usually need not. But
// the leader starts a wait when it reads the request. After a leader change in a rush, that would be so late that
// every grant missed its context's deadline.
func (a *acquire) usesWindow() bool { return !a.everSent() || a.byContext }

func (e *engine) mustThrottle(a *acquire, s *session) bool {
	first := e.throttled.Front()
	return a.usesWindow() && (s.unread >= sendWindow || first != nil && first != a.element)
}

// countUnread follows each request that has passed the send window.
func (e *engine) countUnread(s *session, key string) {
	if !s.ExactWaits || len(s.acquires) <= probeEvery {
		return
	}
	if s.unread++; s.unread%probeEvery == 0 {
		probe := e.askSession(s, key)
		probe.then = append(probe.then, func() {
			s.unread -= probeEvery
			if first := e.throttled.Front(); first != nil {
				e.queueDelay = e.now - first.Value.(*acquire).parkedAt
			}
			e.sendThrottled()
		})
	}
}

func (e *engine) sendThrottled() {
	for first := e.throttled.Front(); first != nil; first = e.throttled.Front() {
		if e.dispatch(first.Value.(*acquire)); e.throttled.Front() == first {
			return
		}
	}
}

// postpone holds back the cancel of a request whose wait has ended. Its reply is probably on the way, and the cancel
// would then cost a log entry.
func (e *engine) postpone(c *command, s *session, until instant) {
	s.postponed[c.id] = c
	c.timer.run = func() {
		e.dropPostponed(s, c.id)
		e.submit(c)
	}
	e.timers.set(&c.timer, until)
}

func (e *engine) dropPostponed(s *session, owner uint64) {
	if c := s.postponed[owner]; c != nil {
		delete(s.postponed, owner)
		e.timers.stop(&c.timer)
	}
}

func (s *session) submitPostponed() {
	for _, c := range s.postponed {
		c.timer.run()
	}
}

// explain returns an inspection that says who holds a key, or nil. In a rush, timeouts share recent ones.
func (e *engine) explain(key string) *inspection {
	known := e.explanations[key]
	if e.current == nil {
		return nil
	}
	if known.latest != nil && !isClosed(known.latest.done) {
		return known.latest
	}
	if e.now >= e.periodEnd {
		e.explanations, e.explained, e.periodEnd = map[string]explanation{}, 0, e.now+explainPeriod
		known = explanation{}
	}
	if known.count >= explainPerKey || e.explained >= explainPerPeriod && e.explaining > 0 {
		return known.latest
	}
	q := e.inspect(key, wire.AtOnce, 0, holderTimeout)
	if !isClosed(q.done) {
		e.explanations[key] = explanation{q, known.count + 1}
		e.explained++
		e.explaining++
		q.then = append(q.then, func() { e.explaining-- })
	}
	return q
}
