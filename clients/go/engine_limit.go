package ticketing

import "time"

// Each step of a call has a timeout of its own. This file bounds their sum.
//
// Invariant: once a call has sent a request or waits for its broker's release, it ends by its limit. Only a delay in
// this process moves the limit: a freeze, or a wait in the backlog.

const (
	limitAfterWait    = 5500 * time.Millisecond
	limitAfterRequest = 2 * time.Second
	limitMissed       = 100 * time.Millisecond // a timer that is later than this shows a freeze
)

func (e *engine) startLimit(a *acquire) {
	if !a.limit.running() && a.deadline < never-limitAfterWait {
		a.limit.run, a.draining = func() { e.limitDue(a) }, false
		e.timers.set(&a.limit, max(a.deadline+limitAfterWait, e.now+limitAfterRequest))
	}
}

func (e *engine) limitDue(a *acquire) {
	switch {
	case e.now > a.limit.at+limitMissed:
		a.draining = false
		e.timers.set(&a.limit, e.now+limitAfterWait)
	case !a.draining: // A freeze may also end right at the limit, with the reply waiting in the socket.
		a.draining = true
		e.timers.set(&a.limit, e.now+drainTime)
	case a.check != nil:
		e.judge(a)
	case !a.try():
		e.abandon(a, e.expired(a))
	case a.session != nil || a.unseen:
		e.abandon(a, a.indeterminate("the leader did not answer within the time limit of a call"))
	case a.blocker != nil:
		e.abandon(a, newError(ErrNotConnected, "cannot try %s: no leader has confirmed this broker's earlier release "+
			"or cancel; try again, and see `ticketing status` if it persists", quoted(a.frame.Keys)))
	default:
		e.abandon(a, e.notConnected(a))
	}
}
