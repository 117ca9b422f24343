package ticketing

import (
	"time"

	"ticketing/internal/wire"
)

// This file ends bounded waits, and tells a held key from an outage. A node with exact waits ends them itself. An
// older one counts whole seconds, so it gets a leader check: an inspection on the session of the call's request,
// which passes if the node answers as a serving leader.
//
// Invariant: a call fails with ErrTimeout, and without the mark ErrUnavailable, only if a leader has served during the
// call, or if a context's deadline passed before the leader's reply could be due.

// grace returns how long a call may outlast its deadline to learn its outcome.
func (a *acquire) grace() time.Duration {
	if a.byContext {
		return holderTimeout - drainTime
	}
	return checkTimeout + a.roundTrip
}

// tooLate reports whether the caller can no longer use a grant.
func (e *engine) tooLate(a *acquire) bool { return a.byContext && e.now >= a.deadline }

// exact reports whether the leader ends the latest request's wait to the millisecond.
func (a *acquire) exact() bool { return a.frame.WaitMS > 0 }

// timeoutDue returns when the wait of an exact request ends.
func (a *acquire) timeoutDue() instant {
	return a.sentAt + time.Duration(a.frame.WaitMS)*time.Millisecond
}

// checkAt returns when an unanswered call needs endWait. A context's deadline leaves no time afterwards, so its check
// comes earlier, but not so early that most short waits would pay for one.
func (a *acquire) checkAt() instant {
	switch {
	case a.exact():
		return max(a.deadline, a.sentAt) + a.grace()
	case a.byContext:
		return a.deadline - min(checkTimeout, a.wait/2)
	}
	return a.deadline
}

// endWait takes the next step towards the end of a bounded wait. The request stays open meanwhile, so that even
// the shortest wait gets a free key.
func (e *engine) endWait(a *acquire) {
	s, owner := a.session, a.frame.Owner
	if !a.exact() && a.check == nil {
		e.startCheck(a, s)
	}
	switch {
	case e.now < a.deadline:
		e.timers.set(&a.timer, a.deadline)
	case a.check != nil && isClosed(a.check.done):
		e.judge(a)
	case a.check != nil && !a.byContext: // The check has its own deadline.
	case e.now < a.deadline+a.grace():
		e.timers.set(&a.timer, a.deadline+a.grace())
	default:
		e.afterDrain(s, func() {
			if s.acquires[owner] == a {
				e.replyMissing(a, s)
			}
		})
	}
}

// replyMissing handles a request that is still unanswered after its wait and the grace.
func (e *engine) replyMissing(a *acquire, s *session) {
	switch due := a.timeoutDue() + s.roundTrip; {
	case a.byContext && a.exact() && a.deadline+a.grace() < due && a.timeoutDue() <= a.deadline:
		e.abandon(a, a.outOfTime()) // The leader is too far away for so short a deadline.
	case !a.byContext && e.serves(s) && e.now < due+replyGrace:
		e.timers.set(&a.timer, s.servedAt+s.patience()) // The leader is still working through earlier requests.
	default:
		e.abandon(a, e.overdue(a, s))
	}
}

// startCheck shares the session's open check if that follows the call's request, and so cannot overtake its grant.
func (e *engine) startCheck(a *acquire, s *session) {
	if s.check == nil || isClosed(s.check.done) || s.checkFollows < a.number {
		q := e.askSession(s, a.key())
		q.deadline.run = func() {
			e.afterDrain(s, func() { e.endInspection(q, nil, errCheckFailed) })
		}
		e.timers.set(&q.deadline, e.now+s.patience())
		s.check, s.checkFollows = q, s.requests
	}
	q := s.check
	a.check = q
	q.then = append(q.then, func() {
		if a.check == q && (a.try() || e.now >= a.deadline) {
			e.judge(a)
		}
	})
}

// askSession sends an inspection that stays on one session, and ends with it.
func (e *engine) askSession(s *session, key string) *inspection {
	q := &inspection{result: newResult[*KeyState](), key: key, version: wire.AtOnce, isCheck: true}
	q.element = e.inspections.PushBack(q)
	e.writeInspection(q, s)
	return q
}

var errCheckFailed = newError(ErrNotConnected, "the node did not answer as a serving leader")

// judge ends a call whose check has ended, or can no longer be awaited.
func (e *engine) judge(a *acquire) {
	var err *Error
	q := a.check
	switch passed := isClosed(q.done) && q.err == nil; {
	case passed && a.try():
		err = a.busy()
	case passed:
		if err = a.timeout(); q.key == a.key() {
			a.verdict = q
		}
	case q.err != nil && q.err != errCheckFailed:
		err = q.err
	case a.try() && !e.serves(e.current):
		err = outage(ErrBusy, "cannot try %s: the cluster has no serving leader: %s", quoted(a.frame.Keys), e.whyNoLeader())
	case a.try():
		err = a.busy()
	default:
		err = e.overdue(a, e.current)
	}
	e.abandon(a, err)
}
