package ticketing

import (
	"time"

	"ticketing/internal/wire"
)

// This file ends bounded waits, and tells a held key from an outage. The leader ends a wait itself. A try-acquire that
// it refuses as busy gets a leader check: an inspection that passes if the node answers as a serving leader.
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

// timeoutDue returns when the wait of the latest request ends.
func (a *acquire) timeoutDue() instant {
	return a.sentAt + time.Duration(a.frame.WaitMS)*time.Millisecond
}

// endWait takes the next step towards the end of a bounded wait. The request stays open meanwhile, so that even
// the shortest wait gets a free key.
func (e *engine) endWait(a *acquire) {
	s, owner := a.session, a.frame.Owner
	switch {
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
	case a.byContext && a.deadline+a.grace() < due && a.timeoutDue() <= a.deadline:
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
		if a.check == q {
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

// judge ends a try-acquire whose check has ended, or can no longer be awaited.
func (e *engine) judge(a *acquire) {
	err := a.busy()
	switch q := a.check; {
	case isClosed(q.done) && q.err == nil:
	case q.err != nil && q.err != errCheckFailed:
		err = q.err
	case !e.serves(e.current):
		err = outage(ErrBusy, "cannot try %s: the cluster has no serving leader: %s", quoted(a.frame.Keys), e.whyNoLeader())
	}
	e.abandon(a, err)
}
