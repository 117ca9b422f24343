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
	probeEvery      = 256
	windowCalls     = 4 * probeEvery // for each windowRoundTrip, so that distance does not limit the throughput
	windowRoundTrip = 10 * time.Millisecond

	// See saturated.
	burstSpan       = 2 * time.Second
	backlogDelayMax = time.Second

	explanationAge  = 500 * time.Millisecond
	explanationsMax = 1000 // The leader keeps this many of a session's inspections free of watches.
)

// overload is the part of the engine that limits the cost of a rush.
type overload struct {
	backlog      list.List // of *acquire: calls that wait for the send window, oldest first
	backlogSince instant   // when it was last empty
	refilledAt   instant   // when the window last took calls from it

	explanations map[string]*inspection // the latest that a timeout has sent, by key
	explaining   int                    // unanswered ones
}

// serves reports whether a session has just proved that its node leads a majority.
func (e *engine) serves(s *session) bool {
	return s != nil && e.leads(s) && e.now < s.servedAt+s.patience()
}

// provesMajority reports whether only a leader with a majority can have sent a reply.
func (s *session) provesMajority(r *wire.Reply) bool {
	switch r.Op {
	case wire.Released, wire.NotHeld:
		return wire.ValidToken(r.ID)
	case wire.Timeout:
		a := s.acquires[r.ID]
		return a != nil && !a.try() || s.postponed[r.ID] != nil
	}
	return r.Op.IsGrant() || r.Op == wire.Extended || r.Op == wire.Inspected
}

// overdue returns the error of a call that cannot wait any longer for a session's node.
func (e *engine) overdue(a *acquire, s *session) *Error {
	switch {
	case a.try():
		return e.notConnected(a)
	case e.serves(s) && s.servedAt > a.began:
		return a.outOfTime()
	}
	return e.unanswered(a)
}

func (a *acquire) overloaded() *Error {
	return newError(ErrBusy, "cannot lock %s: this program asks for locks faster than the leader answers; "+
		"try again later, or make fewer calls at once", quoted(a.frame.Keys))
}

func (a *acquire) queueFull() *Error {
	err := newError(ErrTimeout, "cannot lock %s: the leader refused to queue this call, because many recent waiters for "+
		"the key gave up (limits.refuse_in_rush); try again later", quoted(a.frame.Keys))
	err.queueFull = true
	return err
}

// saturated reports whether a new call with this wait is refused, because calls have long been arriving faster than
// the leader reads them. The calls of a single burst arrive within burstSpan, so they never count, however long they
// wait. Nor do a few that follow it.
func (e *engine) saturated(wait time.Duration) bool {
	if e.backlog.Len() <= windowCalls || !e.serves(e.current) {
		return false
	}
	arrived := e.backlog.Front().Value.(*acquire).parkedAt
	return arrived-e.backlogSince > burstSpan && e.refilledAt-arrived > max(backlogDelayMax, wait/2)
}

// usesWindow reports whether a call's next request must pass the send window. A repeated one usually need not. But
// the leader starts a wait when it reads the request. After a leader change in a rush, that would be so late that
// every grant missed its context's deadline.
func (a *acquire) usesWindow() bool { return !a.everSent() || a.byContext }

func (s *session) windowFull() bool {
	return probeEvery+s.unread >= windowCalls*max(1, int(s.roundTrip/windowRoundTrip))
}

// stallsAt returns from when a full window means that the leader does not answer.
func (s *session) stallsAt() instant { return max(s.servedAt, s.probedAt) + s.patience() }

func (e *engine) mustThrottle(a *acquire, s *session) bool {
	first := e.backlog.Front()
	return a.usesWindow() && (s.windowFull() || first != nil && first != a.element)
}

// throttle keeps a call in the backlog. It stays beyond its wait while the leader answers, because its key may be free.
func (e *engine) throttle(a *acquire, s *session) {
	if e.backlog.Len() == 0 {
		e.backlogSince = e.now
	}
	e.enlist(a, &e.backlog)
	e.timers.stop(&a.limit)
	a.overtimeEnd = 0
	due := a.deadline
	if a.try() {
		due = max(a.parkedAt+replyGrace, s.stallsAt())
	} else if !a.byContext && e.now >= a.deadline {
		due = max(a.deadline+s.patience(), s.stallsAt())
	}
	if e.now >= due {
		due = e.now + holderTimeout
		e.afterDrain(s, func() {
			if a.queue == &e.backlog && e.now >= s.stallsAt() {
				e.abandon(a, e.overdue(a, s))
			}
		})
	}
	e.timers.set(&a.timer, due)
}

// countUnread follows each request that has passed the send window.
func (e *engine) countUnread(s *session, key string) {
	if len(s.acquires) <= probeEvery {
		return
	}
	if s.unread++; s.unread%probeEvery == 0 {
		probe := e.askSession(s, key)
		s.probedAt = e.now
		probe.then = append(probe.then, func() {
			s.unread -= probeEvery
			e.refilledAt = e.now
			e.sendBacklog()
		})
	}
}

func (e *engine) sendBacklog() {
	for first := e.backlog.Front(); first != nil; first = e.backlog.Front() {
		if e.dispatch(first.Value.(*acquire)); e.backlog.Front() == first {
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

// explain returns an inspection that says who holds a key, or nil. Timeouts share a recent one, unless it is older
// than their call and so may name a holder that was never in the way.
func (e *engine) explain(key string, began instant) *inspection {
	latest := e.explanations[key]
	if latest != nil && latest.sentAt > began {
		return latest
	}
	if e.current == nil || e.explaining >= explanationsMax {
		return nil
	}
	q := e.inspect(key, wire.AtOnce, 0, holderTimeout+e.current.roundTrip)
	if isClosed(q.done) {
		return nil
	}
	e.explaining++
	q.then = append(q.then, func() { e.explaining-- })
	if latest != nil || len(e.explanations) < explanationsMax {
		e.explanations[key] = q
		e.timers.set(&timer{run: func() {
			if e.explanations[key] == q {
				delete(e.explanations, key)
			}
		}}, e.now+explanationAge)
	}
	return q
}
