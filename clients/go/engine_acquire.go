package ticketing

import (
	"container/list"
	"context"
	"errors"
	"fmt"
	"time"

	"ticketing/internal/wire"
)

// An acquire is one call that asks for a lock. It may take several requests, of which at most one can be
// granted at any time. It is in the table of its session, or in one of the engine's lists of unsent calls, or it only
// awaits its leader check.
type acquire struct {
	request
	result[*Ticket]
	values   context.Context // of the caller's context, for reports and for the ticket
	began    instant
	deadline instant
	position uint64 // among the broker's calls, in the order of their starts

	counted   bool // in the engine's waitingCalls
	overLimit bool // MaxWaiting has refused it

	session *session
	sentAt  instant
	number  uint64      // of the latest request among its session's, from 1
	last    bool        // the wait on the wire reaches the deadline
	causes  causes      // of the reply to the latest request
	check   *inspection // the leader check of a try-acquire that was refused as busy

	roundTrip   time.Duration // of the latest request's session
	overtimeEnd instant       // see park

	// A try-acquire is repeated only in a handover.
	repeatUntil instant
	unseen      bool // its latest request may have been granted, and the cancel is still open

	queue     *list.List
	element   *list.Element
	parkedAt  instant
	blocker   *command // an unconfirmed cancel or release that the next request must follow
	notBefore instant
	refusals  int   // V replies
	timer     timer // of the present step
	limit     timer // of the whole call
	draining  bool  // the limit has passed, and the sockets get a last read
}

func (a *acquire) key() string { return a.frame.Keys[0] }
func (a *acquire) try() bool   { return a.wait == 0 }

func (a *acquire) everSent() bool   { return a.number > 0 }
func (a *acquire) cancelling() bool { return a.blocker != nil && a.blocker.op == opCancel }

func (e *engine) acquire(values context.Context, r request) *acquire {
	a := &acquire{request: r, result: newResult[*Ticket](), values: values, began: e.now, deadline: never}
	if r.wait < never-e.now {
		a.deadline = e.now + r.wait
	}
	a.timer.run = func() { e.acquireDue(a) }
	e.reportCall(a, Event{Kind: EventAsked})
	err := e.admit(e.calls)
	if e.draining {
		err = closedError()
	}
	if err == nil {
		err = e.countWaiting(a)
	}
	if err == nil && e.saturated(a.wait) {
		err = a.overloaded()
	}
	e.calls++
	e.callsBegun++
	a.position = e.callsBegun
	if err != nil {
		e.conclude(a, nil, err)
	} else {
		e.dispatch(a)
	}
	return a
}

// dispatch sends an unsent call if it can, fails it if it may not wait, and otherwise leaves it unsent.
func (e *engine) dispatch(a *acquire) {
	if isClosed(a.done) || a.session != nil || a.check != nil {
		return
	}
	e.doubtFrozenHandshakes(a.began)
	s := e.current
	if s == nil && e.leader == "" && a.refusals == 0 && !a.try() && !e.tooLate(a) {
		s = e.anyMember()
	}
	switch {
	case a.unseen && (e.now >= a.repeatUntil || s == nil && (!e.windowOpen() || !e.named && e.noSuccessor())):
		e.abandon(a, a.indeterminate("the leader changed, and no new one confirmed the cancel in time"))
	case s == nil && a.try() && !e.windowOpen():
		e.conclude(a, nil, e.notConnected(a))
	case s == nil && e.now >= a.deadline && !e.windowOpen():
		e.abandon(a, e.expired(a))
	case s == nil || e.now < a.notBefore || a.blocker != nil:
		e.park(a)
	case e.mustThrottle(a, s) && (!e.tooLate(a) || e.now >= s.stallsAt()):
		e.throttle(a, s)
	case e.holdBack(a, s):
		e.startLimit(a)
		e.park(a)
	case !e.tooLate(a):
		e.sendAcquire(a, s)
	case a.everSent():
		e.abandon(a, a.timeout())
	case a.queue == &e.backlog:
		e.abandon(a, a.outOfTime())
	default:
		e.abandon(a, newError(ErrTimeout, "cannot lock %s: the context's deadline passed before the request could be "+
			"sent; allow more than %v, or call WaitReady at start-up", quoted(a.frame.Keys), a.shownWait()))
	}
}

func (e *engine) enlist(a *acquire, queue *list.List) {
	if a.queue == queue {
		return
	}
	e.unlist(a)
	a.queue, a.element, a.parkedAt = queue, queue.PushBack(a), e.now
	if queue == &e.backlog && !a.everSent() && a.precedes(a.element.Prev()) {
		// The call was held back for a release, and later ones have filled the window meanwhile.
		later := queue.Front()
		for !a.precedes(later) {
			later = later.Next()
		}
		queue.MoveBefore(a.element, later)
	}
}

func (a *acquire) precedes(other *list.Element) bool {
	return other != nil && a.position < other.Value.(*acquire).position
}

// park keeps a call unsent until it is dispatched again, or fails it if its time is up. A call whose wait has ended
// gets a little overtime, because neither the first handshake nor a planned leader change is an outage.
func (e *engine) park(a *acquire) {
	if e.enlist(a, &e.unsent); a.try() {
		if a.unseen {
			e.timers.set(&a.timer, a.repeatUntil)
		} else if e.now < a.notBefore {
			e.timers.set(&a.timer, a.notBefore)
		}
		return
	}
	due := a.deadline
	if e.now >= due {
		if a.overtimeEnd == 0 {
			a.overtimeEnd = e.now + max(a.grace(), holderTimeout)
		}
		due = a.overtimeEnd
	}
	switch {
	case e.now >= due:
		e.abandon(a, e.expired(a))
	case e.now < a.notBefore:
		e.timers.set(&a.timer, min(a.notBefore, due))
	default:
		e.timers.set(&a.timer, due)
	}
}

func (e *engine) parked() []*acquire {
	return append(snapshot[*acquire](&e.backlog), snapshot[*acquire](&e.unsent)...)
}

// holdBack makes a call wait for an unconfirmed release or cancel of one of its keys, which could get it refused.
// Later calls for the same keys wait for that release too, or they would pass this one.
func (e *engine) holdBack(a *acquire, s *session) bool {
	for _, key := range a.frame.Keys {
		for _, c := range e.unconfirmed[key] {
			// Plain locks cannot conflict, so one that can queue only has to follow the release.
			if a.try() || c.op == opRelease && (c.holdsBack || c.last != s || a.frame.Limit != 0 || c.ticket.limit != 0) {
				if a.blocker = c; c.op == opRelease {
					c.holdsBack = true
					for _, own := range a.frame.Keys {
						e.markUnconfirmed(c, []string{own})
					}
				}
				c.then(func(_ bool, err *Error) {
					if a.blocker = nil; err != nil && a.insistUntil != 0 {
						e.abandon(a, err)
					}
					e.dispatch(a)
				})
				return true
			}
		}
	}
	return false
}

func (e *engine) sendAcquire(a *acquire, s *session) {
	e.unlist(a)
	e.startLimit(a)
	const longest = wire.MaxWaitSeconds * time.Second
	left := max(a.deadline-e.now, 0)
	a.session, a.sentAt, a.last, a.roundTrip = s, e.now, left <= longest, s.roundTrip
	counts := a.usesWindow()
	s.requests++
	a.number, a.causes = s.requests, nil
	f := &a.frame
	if a.isMarker() {
		f.Lease = e.markerLease(a)
	}
	if f.WaitMS = 0; !a.try() {
		if a.byContext && a.last {
			// The head of an overloaded queue is always about to leave, and its grant would come too late.
			// The limit of a half is for a slow handshake, which overstates the round trip.
			left -= min(min(left/10, grantMargin)+s.roundTrip, left/2)
		}
		left = min(max(left, time.Millisecond), longest)
		f.WaitMS = uint32((left + time.Millisecond - 1) / time.Millisecond)
	}
	f.Owner, f.Wait = e.newID(), wholeSeconds(left)
	f.First, f.Now = microseconds(a.began), microseconds(e.now)
	s.acquires[f.Owner] = a
	if a.last && !a.try() {
		e.timers.set(&a.timer, max(a.deadline, a.sentAt)+a.grace())
	} else {
		e.timers.set(&a.timer, e.now+seconds(f.Wait)+replyGrace)
	}
	e.write(s, f.Append(s.output))
	if counts {
		e.countUnread(s, a.key())
	}
}

// unlist removes a call from its session or from the unsent calls, and drops its leader check.
func (e *engine) unlist(a *acquire) {
	e.timers.stop(&a.timer)
	a.check = nil
	if a.queue != nil {
		a.queue.Remove(a.element)
		a.queue, a.element = nil, nil
	}
	if a.session != nil {
		delete(a.session.acquires, a.frame.Owner)
		a.session = nil
	}
}

func (e *engine) conclude(a *acquire, t *Ticket, err *Error) {
	e.unlist(a)
	e.timers.stop(&a.limit)
	e.uncountWaiting(a)
	if !a.overLimit {
		e.noteOutage(err)
	}
	e.calls--
	event := Event{Kind: EventFailed, Duration: e.now - a.began}
	switch {
	case t != nil:
		event.Kind = EventAcquired
	case err != nil:
		event.Detail, event.Unavailable = string(err.Kind), err.Unavailable
	default:
		event.Detail = "cancelled"
	}
	e.reportCall(a, event)
	a.set(t, err)
}

func (e *engine) reportCall(a *acquire, event Event) {
	if !a.isMarker() {
		event.Weight = int(max(a.frame.Weight, 1))
		e.report.event(a.values, a.frame.Keys, event)
	}
}

func (e *engine) acquireDue(a *acquire) {
	switch s, owner := a.session, a.frame.Owner; {
	case s == nil && a.check != nil:
		e.judge(a)
	case s == nil:
		e.dispatch(a)
	case a.last && !a.try():
		e.endWait(a)
	default:
		e.accuse(s, "it did not answer a request for a lock", func() bool { return s.acquires[owner] != nil })
	}
}

func (e *engine) acquireAnswered(a *acquire, r *wire.Reply) error {
	if r.Text != a.key() {
		return errWrongKey
	}
	keys := a.frame.Keys
	switch s := a.session; r.Op {
	case wire.Granted, wire.Permit, wire.Weighted:
		return e.granted(a, r)
	case wire.NotLeading:
		e.unlist(a)
		if a.sentAt < a.deadline && e.now >= a.sentAt+s.patience() {
			a.refusals = 0 // The request was queued, so this is a new event and no reason to back off.
		}
		a.refusals++
		a.notBefore = e.now + retryDelay(a.refusals)
		e.notLeading(s)
		if a.try() && !e.followsHandover(a) {
			e.conclude(a, nil, newError(ErrNotConnected, "cannot try %s: the leader is changing; try again", quoted(keys)))
		}
		e.dispatch(a)
	case wire.Timeout:
		if a.last || e.now >= a.deadline {
			e.conclude(a, nil, a.timeout().withPause(a.pause()))
			break
		}
		e.unlist(a)
		e.dispatch(a)
	case wire.Busy:
		if refusal := a.explainedRefusal(); refusal != nil {
			e.conclude(a, nil, refusal)
		} else if a.try() {
			// A leader that has lost its majority gives this reply too, until it steps down.
			e.unlist(a)
			e.startCheck(a, s)
		} else {
			e.conclude(a, nil, a.busy())
		}
	case wire.QueueFull:
		e.conclude(a, nil, a.queueFull())
	case wire.Denied:
		e.conclude(a, nil, deniedError(a.causes[wire.OutOfScope], keys...))
	case wire.Unsupported:
		e.conclude(a, nil, a.unsupported())
	case wire.Conflict, wire.ConflictLimit:
		if a.frame.Pool && r.Limit == wire.NoPool {
			e.conclude(a, nil, noPoolError(a.key()))
			break
		}
		use := "as a semaphore, or with another limit"
		if r.Op == wire.ConflictLimit {
			if use = "as a lock"; r.Limit != 0 {
				use = fmt.Sprintf("as a semaphore with limit %d", r.Limit)
			}
		}
		e.conclude(a, nil, newError(ErrConflict, "cannot lock %s: the name is in use %s; ask for the same, "+
			"or use another name", quoted(keys), use))
	default:
		return fmt.Errorf("reply %q does not answer a request for a lock", r.Op)
	}
	return nil
}

func (e *engine) granted(a *acquire, r *wire.Reply) error {
	f, s := &a.frame, a.session
	waited := time.Duration(r.WaitedMS) * time.Millisecond
	if !hasSlotsFor(f, r) {
		return errors.New("a grant has the wrong slots")
	}
	if !possibleWait(a.sentAt, e.now, waited) {
		return errors.New("a grant reports a wait that is longer than its request is old")
	}
	if !e.follow(s) {
		return errors.New("a grant comes from another cluster")
	}
	end := grantEnd(a.sentAt, e.now, waited, seconds(f.Lease))
	var unusable *Error
	if left := end - e.now; e.tooLate(a) {
		unusable = a.timeout()
	} else if a.isMarker() && e.now > a.insistUntil {
		unusable = a.lateMarker()
	} else if left <= 0 || left < a.budget {
		unusable = newError(ErrInsufficientLease, "%s was granted with only %v of its lease left, and is being "+
			"released; ask again, with a longer lease if this recurs", quoted(f.Keys), max(left, 0).Round(time.Millisecond))
	}
	if unusable != nil {
		c := &command{op: opRelease, id: r.Token, key: a.key(), values: a.values, atLeast: a.insistUntil}
		if e.submit(c); a.insistUntil != 0 {
			e.markUnconfirmed(c, f.Keys)
		}
		e.conclude(a, nil, unusable)
		return nil
	}
	t := &Ticket{keys: f.Keys, token: r.Token, limit: f.Limit, slot: int(r.Slot), slots: r.Slots, lease: f.Lease}
	if a.isMarker() {
		e.keepMarker(a.key(), t.token, a.markerEnd)
	} else {
		e.hold(a.values, t, &a.request, end)
	}
	e.conclude(a, t, nil)
	return nil
}

// hasSlotsFor reports whether a grant has as many slots as its request asked for, each below the limit.
func hasSlotsFor(f *wire.Acquire, r *wire.Reply) bool {
	switch {
	case f.Weight > 1:
		return wire.SlotsFit(r.Slots, int(f.Weight), int(f.Limit))
	case isSemaphore(f.Limit):
		return r.Op == wire.Permit && r.Slot < uint32(f.Limit)
	}
	return r.Op == wire.Granted
}

// withdraw cancels a call's request, whose outcome is unknown. If the request is granted after all, the
// session's tombstone makes the engine release the grant.
func (e *engine) withdraw(a *acquire) *command {
	s := a.session
	e.unlist(a)
	c := &command{op: opCancel, id: a.frame.Owner, key: a.key(), values: a.values, atLeast: a.insistUntil}
	if !s.ended {
		s.abandoned.add(c.id, e.now)
		c.origin = s
	}
	return c
}

// askAgain repeats a request under a new owner, once the old one can no longer be granted.
func (e *engine) askAgain(a *acquire) {
	c := e.withdraw(a)
	c.deadline, a.blocker, a.unseen = never, c, a.try()
	if a.try() {
		e.markUnconfirmed(c, a.frame.Keys) // Another try-acquire must not mistake an unseen grant for another holder.
	}
	e.park(a)
	c.then(func(_ bool, err *Error) {
		a.blocker, a.unseen = nil, false
		if err != nil {
			e.abandon(a, err)
		}
		e.dispatch(a)
	})
	e.submit(c)
}

// acquireLost handles the end of a call's session.
func (e *engine) acquireLost(a *acquire, failure *Error) {
	switch {
	case !a.try(), a.session.handedOn && e.followsHandover(a):
		e.askAgain(a)
	case failure != nil && failure.Kind == ErrAuth:
		e.abandon(a, newError(ErrAuth, "cannot lock %s: %s", quoted(a.frame.Keys), failure.message))
	case failure != nil:
		e.abandon(a, a.indeterminate("the connection to "+a.session.slot.address+" ended: "+failure.message))
	default:
		e.abandon(a, a.indeterminate("the leader changed"))
	}
}

// leaveOldLeaders moves waiters to the new leader without waiting for the old one, which may be unreachable. The
// new leader keeps their positions open only briefly.
func (e *engine) leaveOldLeaders() {
	e.moveWaiters(func(s *session) bool { return s.Node != e.leader })
}

// leaveDeadSessions moves waiters from connections that stay silent although the leader speaks on the current one.
func (e *engine) leaveDeadSessions() {
	e.moveWaiters(func(s *session) bool { return s.silent && !s.stale && e.now >= s.readAt+doubtAfter })
}

func (e *engine) moveWaiters(from func(*session) bool) {
	for _, s := range e.sessions {
		if len(s.acquires) == 0 || !from(s) {
			continue
		}
		for _, a := range s.waiting() {
			if !a.try() {
				e.askAgain(a)
			}
		}
	}
}

// abandon ends a call, unless it has ended. The error is nil if the caller cancelled it.
func (e *engine) abandon(a *acquire, err *Error) {
	if isClosed(a.done) {
		return
	}
	if s := a.session; s != nil {
		c := e.withdraw(a)
		if due := a.timeoutDue(); !a.try() && !s.ended && due <= e.now && e.now < due+s.patience() {
			e.postpone(c, s, due+s.patience())
		} else if e.submit(c); a.try() {
			// The next try-acquire must not mistake this one's unseen grant for another holder.
			e.markUnconfirmed(c, a.frame.Keys)
		}
	} else if a.cancelling() {
		e.limit(a.blocker)
	}
	e.conclude(a, nil, err)
}

// interrupt ends a call whose context has ended. After a deadline, the leader's verdict may take a moment more.
func (e *engine) interrupt(a *acquire, deadline bool) {
	switch {
	case isClosed(a.done):
	case !deadline:
		e.abandon(a, nil)
	case !a.try():
		if e.now < a.deadline || !a.byContext { // Otherwise the call's timer is already at work.
			a.deadline, a.byContext, a.last, a.overtimeEnd = e.now, true, true, 0
			e.acquireDue(a)
		}
	case a.check != nil:
		e.timers.set(&a.timer, e.now+holderTimeout)
	case a.session != nil || a.unseen:
		e.abandon(a, a.indeterminate("the context's deadline passed").because(context.DeadlineExceeded))
	case a.queue == &e.backlog && e.current != nil && e.now < e.current.stallsAt():
		// A timeout would claim that the key is held.
		e.abandon(a, a.overloaded().because(context.DeadlineExceeded))
	default:
		e.abandon(a, e.overdue(a, e.current).because(context.DeadlineExceeded))
	}
}

func (e *engine) notConnected(a *acquire) *Error {
	return newError(ErrNotConnected, "cannot try %s: %s", quoted(a.frame.Keys), e.whyNoLeader())
}

// expired returns the error of a call whose wait has ended while it was unsent.
func (e *engine) expired(a *acquire) *Error {
	if a.cancelling() {
		return a.indeterminate("its session was lost, and the wait ended before a leader confirmed the cancel")
	}
	return e.overdue(a, e.current)
}

func (e *engine) unanswered(a *acquire) *Error {
	return outage(ErrTimeout, "%s was not granted within %v: %s", quoted(a.frame.Keys), a.shownWait(), e.whyNoLeader())
}

func (a *acquire) busy() *Error {
	return newError(ErrBusy, "the leader refused %s because of overload, a quota, a capacity limit or a failed "+
		"clock or disk check; try again later, and see `ticketing status` if it persists", quoted(a.frame.Keys))
}

func (a *acquire) unsupported() *Error {
	reason := "a node is too old for this kind of lock; upgrade every node"
	if a.frame.Pool {
		reason = "pools need a finished upgrade; an operator runs `ticketing finish-upgrade`"
	} else if a.frame.Weight > 1 {
		reason = "weights need a finished upgrade to 2.0: upgrade every node, then run 'ticketing finish-upgrade'"
	}
	return newError(ErrUnsupported, "cannot lock %s: %s", quoted(a.frame.Keys), reason)
}

func (a *acquire) shownWait() time.Duration { return a.wait.Round(time.Millisecond) }

func (a *acquire) timeout() *Error {
	if a.try() {
		return newError(ErrTimeout, "%s is not free", quoted(a.frame.Keys))
	}
	return newError(ErrTimeout, "%s was not granted within %v", quoted(a.frame.Keys), a.shownWait())
}

func (a *acquire) outOfTime() *Error {
	return newError(ErrTimeout, "%s was not granted within %v, which was too short for a busy or distant leader to "+
		"answer; allow more time", quoted(a.frame.Keys), a.shownWait())
}

func (a *acquire) indeterminate(reason string) *Error {
	return outage(ErrIndeterminate, "the request for %s got no reply, because %s; "+
		"the caller does not hold the lock", quoted(a.frame.Keys), reason)
}
