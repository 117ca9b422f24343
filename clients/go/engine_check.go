package ticketing

import (
	"time"

	"ticketing/internal/wire"
)

// This file ends calls that have no grant, and tells a held key from an outage. It covers two cases:
//
//   - A bounded wait. The leader ends the wait itself, with a timeout reply. The call therefore outlasts its deadline
//     by a short grace, and then decides what a missing reply means.
//   - A try-acquire that the node refuses as busy. A leader that has lost its majority also gives that reply, so the
//     call gets a leader check: an inspection that passes if the node answers as a serving leader.
//
// Invariant: a call fails with ErrTimeout, and without the mark ErrUnavailable, only if a leader has served during the
// call, or if a context's deadline passed before the leader's reply could be due.

// grace returns how long a call may outlast its deadline to learn its outcome. A context's deadline is strict, so its
// grace and the last read of the socket together fit into holderTimeout.
func (a *acquire) grace() time.Duration {
	if a.byContext {
		return holderTimeout - drainTime
	}
	return checkTimeout + a.roundTrip
}

// graceEnd returns when the call's grace ends.
func (a *acquire) graceEnd() instant { return a.deadline + a.grace() }

// timeoutDue returns when the wait of the latest request ends.
func (a *acquire) timeoutDue() instant {
	return a.sentAt + time.Duration(a.frame.WaitMS)*time.Millisecond
}

// replyDue returns when the leader's timeout reply to the latest request should arrive.
func (a *acquire) replyDue(s *session) instant { return a.timeoutDue() + s.roundTrip }

// tooLate reports whether the caller can no longer use a grant.
func (e *engine) tooLate(a *acquire) bool { return a.byContext && e.now >= a.deadline }

// endWait takes the next step towards the end of a bounded wait: it first waits out the grace, and then reads the
// socket once more. The request stays open meanwhile, so that even the shortest wait gets a free key.
func (e *engine) endWait(a *acquire) {
	if e.now < a.graceEnd() {
		e.timers.set(&a.timer, a.graceEnd())
		return
	}
	s, owner := a.session, a.frame.Owner
	e.afterDrain(s, func() {
		if unanswered := s.acquires[owner] == a; unanswered {
			e.replyMissing(a, s)
		}
	})
}

// replyMissing handles a request that is still unanswered after its wait and the grace.
func (e *engine) replyMissing(a *acquire, s *session) {
	switch {
	case a.leaderTooFar(s):
		e.abandon(a, a.outOfTime())
	case e.mayAwaitBusyLeader(a, s):
		// Decide again when the leader's latest proof of a majority has become too old.
		e.timers.set(&a.timer, s.servedAt+s.patience())
	default:
		e.abandon(a, e.overdue(a, s))
	}
}

// leaderTooFar reports whether only the round trip kept the leader's reply from arriving before a context's deadline
// and its grace had passed. The missing reply is then no sign of an outage.
func (a *acquire) leaderTooFar(s *session) bool {
	waitEndsByDeadline := a.timeoutDue() <= a.deadline
	replyComesAfterGrace := a.replyDue(s) > a.graceEnd()
	return a.byContext && waitEndsByDeadline && replyComesAfterGrace
}

// mayAwaitBusyLeader reports whether a call may keep waiting for a leader that is still answering earlier requests.
// It may do so until its reply is late by replyGrace. A call that a context has ended must return at once.
func (e *engine) mayAwaitBusyLeader(a *acquire, s *session) bool {
	replyTooLate := e.now >= a.replyDue(s)+replyGrace
	return !a.byContext && e.serves(s) && !replyTooLate
}

var errCheckFailed = newError(ErrNotConnected, "the node did not answer as a serving leader")

// startCheck gives a try-acquire a leader check, and judges the call when that check ends.
func (e *engine) startCheck(a *acquire, s *session) {
	if !s.canShareCheck(a) {
		e.sendCheck(s, a.key())
	}
	check := s.check
	a.check = check
	check.then = append(check.then, func() {
		if stillAwaited := a.check == check; stillAwaited {
			e.judge(a)
		}
	})
}

// canShareCheck reports whether the session's latest leader check can also serve a call. The check must be open, and
// must have been written after the call's request, so that it cannot overtake the call's grant.
func (s *session) canShareCheck(a *acquire) bool {
	isOpen := s.check != nil && !isClosed(s.check.done)
	followsRequest := s.checkFollows >= a.number
	return isOpen && followsRequest
}

// sendCheck sends a new leader check, which fails if the node does not answer within the session's patience.
func (e *engine) sendCheck(s *session, key string) {
	check := e.askSession(s, key)
	check.deadline.run = func() {
		e.afterDrain(s, func() { e.endInspection(check, nil, errCheckFailed) })
	}
	e.timers.set(&check.deadline, e.now+s.patience())
	s.check, s.checkFollows = check, s.requests
}

// askSession sends an inspection that stays on one session, and ends with it.
func (e *engine) askSession(s *session, key string) *inspection {
	q := &inspection{result: newResult[*KeyState](), key: key, version: wire.AtOnce, isCheck: true}
	q.element = e.inspections.PushBack(q)
	e.writeInspection(q, s)
	return q
}

// judge ends a try-acquire whose check has ended, or can no longer be awaited.
func (e *engine) judge(a *acquire) {
	check := a.check
	passed := isClosed(check.done) && check.err == nil
	interrupted := check.err != nil && check.err != errCheckFailed // for example, because the broker has closed
	switch {
	case interrupted:
		e.abandon(a, check.err)
	case passed || e.serves(e.current):
		e.abandon(a, a.busy())
	default:
		e.abandon(a, outage(ErrBusy, "cannot try %s: the cluster has no serving leader: %s",
			quoted(a.frame.Keys), e.whyNoLeader()))
	}
}
