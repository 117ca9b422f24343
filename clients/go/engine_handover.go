package ticketing

import "slices"

// A handover is a planned change of leader. Only the old leader's own word begins one, so a crash fails a try-acquire
// as early as it would without this file.
type handover struct {
	handoverFrom  string  // the node that gave up its leadership
	handoverEnd   instant // 0 once a session reaches the leader
	handoverTimer timer
}

// resigned handles a node's word that it does not lead. It must precede the change of e.leader.
func (e *engine) resigned(s *session) {
	if !e.leads(s) {
		return
	}
	e.handoverFrom, e.handoverEnd = s.Node, e.now+handoverTime
	e.timers.set(&e.handoverTimer, e.handoverEnd)
	// In a rolling restart, the next leader may be the node that has only just come back.
	for _, sl := range e.slots {
		if sl.retry.running() {
			e.redial(sl)
		}
	}
}

// noSuccessor reports whether a handover has found too few nodes running to elect a leader. Fewer than three addresses
// may belong to load balancers, and prove nothing.
func (e *engine) noSuccessor() bool {
	if e.handoverEnd == 0 || len(e.addresses) < 3 {
		return false
	}
	down := 0
	for _, sl := range e.slots {
		// The old leader refuses new sessions while it stops, but it still votes.
		resigned := sl.node == e.handoverFrom || sl.address == e.handoverFrom
		if !resigned && sl.session == nil && sl.failedAt >= e.handoverEnd-handoverTime && slices.Contains(e.addresses, sl.address) {
			down++
		}
	}
	return 2*down > len(e.addresses)
}

// arrivedInHandover reports whether a broker that has only just connected finds a cluster that has only just lost its
// leader, and not through a crash.
func (e *engine) arrivedInHandover() bool {
	justLost, stopping, down := false, false, 0
	for _, sl := range e.slots {
		switch s, failure := sl.session, e.failures[sl.address]; {
		case s != nil:
			justLost = justLost || s.openedAt >= e.windowStart && s.Domain.Name != "" && !s.Leaderless
		case failure != nil && failure.stopping:
			stopping = true
		case failure != nil:
			down++
		}
	}
	return e.now < e.windowStart+handoverTime && justLost && (down == 0 || stopping && 2*down <= len(e.addresses))
}

// followsHandover reports whether a try-acquire may be repeated after a setback. The first one starts its time.
func (e *engine) followsHandover(a *acquire) bool {
	if a.repeatUntil == 0 {
		a.repeatUntil = e.now + handoverTime
	}
	return e.now < a.repeatUntil
}
