package ticketing

import (
	"fmt"
	"log/slog"
	"slices"

	"ticketing/internal/wire"
)

// The route is the part of the engine that knows where requests go.
type route struct {
	domain  wire.Domain
	leader  string        // empty if unknown
	current *session      // to the leader and not in doubt, or nil
	turn    int           // of the round robin, while the leader is unknown
	changed chan struct{} // if not nil, WaitReady is waiting for it to be closed

	// A try-acquire may wait for a connection to the leader while the try window is open.
	windowStart instant
	windowEnd   instant
	windowTimer timer
	named       bool // a node has named a leader since the window opened
}

// hear takes note of the leader that a session names, in its first line or later. The caller reroutes.
func (e *engine) hear(s *session, leader string, first bool) {
	if s.Domain.Name == "" && (!first || leader == s.Node) {
		// The node has joined a domain, or is a standalone node that is forming one. Only a new banner says which.
		e.end(s, nil)
		return
	}
	if leader == "" {
		if s.Domain == e.domain {
			e.demote(s.Node)
		}
		return
	}
	if !e.follow(s) {
		return
	}
	s.leader, s.heardAt, e.named = leader, e.now, true
	e.identity.learn(leader)
	if !first || leader != e.huntedFor { // News is worth fast redials, even if the previous leader was elected again.
		e.huntedFor, e.hunts = leader, 0
		e.timers.stop(&e.huntTimer)
	}
	// A node that has just come back may remember an old leader. The right one will speak for itself.
	if hearsay := first && leader != s.Node; !hearsay || e.current == nil {
		e.setLeader(leader)
	}
	e.dialHint(s, leader)
}

// follow reports whether a session that knows a serving leader belongs to the domain to use, which it may change.
func (e *engine) follow(s *session) bool {
	offered, known := s.Domain, e.domain
	switch {
	case offered.Name == "":
		return false
	case offered == known:
		return true
	case known.Name == "":
		e.domain = offered
		return true
	case offered.Standalone != known.Standalone:
		if offered.Standalone {
			return false
		}
	case offered.FirstToken < known.FirstToken:
		return false
	case offered.FirstToken == known.FirstToken:
		e.end(s, newError(ErrProtocol, "its domain %s has the first token of %s; list the nodes of one cluster only",
			offered.Name, known.Name))
		return false
	}
	e.report.log(noCall, slog.LevelWarn, "the cluster was formed again, so all earlier locks are lost", "domain", offered.Name)
	e.domain, e.leader, e.current = offered, "", nil
	e.openWindow()
	for t := range e.tickets {
		e.lose(t, "the cluster was formed again")
	}
	for _, old := range slices.Clone(e.sessions) {
		if old.Domain == known {
			e.end(old, nil)
		}
	}
	for _, c := range snapshot[*command](&e.commands) {
		e.finish(c, false, nil)
	}
	return true
}

func (e *engine) setLeader(leader string) {
	if leader != e.leader {
		e.report.log(noCall, slog.LevelDebug, "the leader changed", "leader", leader)
	}
	e.leader = leader
	for _, s := range e.sessions {
		if s.Node == leader {
			e.timers.stop(&s.deposed)
		} else if len(s.acquires) > 0 && !s.deposed.running() {
			e.timers.set(&s.deposed, e.now+deposedGrace)
		}
	}
}

// demote handles a node's own word that it does not lead.
func (e *engine) demote(node string) {
	for _, s := range e.sessions {
		if s.leader == node {
			s.leader = ""
		}
	}
	if e.leader == node {
		e.leader = ""
		e.fallBack(func(s *session) bool { return s.leader != "" })
	}
}

// lostTouch handles a failed connection to a node. If that was the leader, the hint may have been outdated.
func (e *engine) lostTouch(node string) {
	if e.leader == node && !slices.ContainsFunc(e.sessions, e.leads) {
		e.fallBack(func(s *session) bool { return s.leader == s.Node })
	}
}

// fallBack follows the latest of the eligible earlier hints, because nodes do not repeat them.
func (e *engine) fallBack(eligible func(*session) bool) {
	var latest *session
	for _, s := range e.sessions {
		if s.Domain == e.domain && eligible(s) && (latest == nil || s.heardAt > latest.heardAt) {
			latest = s
		}
	}
	if latest != nil {
		e.setLeader(latest.leader)
		e.dialHint(latest, latest.leader)
	}
}

func (e *engine) leads(s *session) bool {
	return !s.ended && e.leader != "" && s.Node == e.leader && s.Domain == e.domain
}

// leaderSession returns the eligible session to the leader that was heard from last.
func (e *engine) leaderSession(eligible func(*session) bool) (best *session) {
	for _, s := range e.sessions {
		if e.leads(s) && eligible(s) && (best == nil || s.readAt >= best.readAt) {
			best = s
		}
	}
	return best
}

// inDomain reports whether a session belongs to the broker's domain, or to any while the broker follows none.
func (e *engine) inDomain(s *session) bool {
	return s.Domain.Name != "" && (e.domain.Name == "" || s.Domain == e.domain)
}

// anyMember returns the next session in turn that may serve an acquire.
func (e *engine) anyMember() *session {
	for range e.sessions {
		e.turn = (e.turn + 1) % len(e.sessions)
		s := e.sessions[e.turn]
		if s.healthy() && e.inDomain(s) {
			return s
		}
	}
	return nil
}

// reroute chooses the session for new requests, and sends what was waiting for one. It must follow every
// change to the leader, to the sessions or to their doubt.
func (e *engine) reroute() {
	e.chooseCurrent()
	if slices.ContainsFunc(e.sessions, e.leads) {
		e.repeatCommands(func(last *session) bool { return !e.leads(last) })
	}
	if s := e.current; s != nil {
		e.handoverEnd = 0
		e.keepMembers(s)
		if s.leader == s.Node {
			e.leaveOldLeaders()
		}
		e.announce()
	}
	e.flush()
	e.planHunt()
}

// chooseCurrent keeps the current session while it is fit, and otherwise picks another or starts the search.
func (e *engine) chooseCurrent() {
	before := e.current
	if before == nil || !e.leads(before) || !before.healthy() {
		e.current = e.leaderSession((*session).healthy)
	}
	if e.current == nil && before != nil {
		e.openWindow()
	}
}

// flush offers the route to every acquire and inspection that waits for it. It also runs when the try window closes.
func (e *engine) flush() {
	e.dialMembers()
	e.sendBacklog()
	for _, a := range snapshot[*acquire](&e.unsent) {
		e.dispatch(a)
	}
	for _, q := range snapshot[*inspection](&e.inspections) {
		e.sendInspection(q)
	}
}

func (e *engine) announce() {
	if e.changed != nil {
		close(e.changed)
		e.changed = nil
	}
}

func (e *engine) openWindow() {
	e.windowStart, e.windowEnd, e.named = e.now, e.now+tryWindow, false
	e.timers.set(&e.handoverTimer, e.now+handoverTime)
	e.timers.set(&e.windowTimer, e.windowEnd)
	for _, sl := range e.slots {
		sl.tried = false
	}
}

func (e *engine) windowOpen() bool {
	untried := false
	for _, sl := range e.slots {
		if !sl.tried && sl.resolving && sl.dialedAt < e.windowEnd {
			return true
		}
		untried = untried || !sl.tried
	}
	return e.now < e.windowEnd && (untried || e.named || (e.now < e.handoverEnd || e.arrivedInHandover()) && !e.noSuccessor())
}

// resolved ends a slot's name look-up, whose time does not count towards the try window.
func (e *engine) resolved(sl *slot) {
	if !sl.tried && sl.dialedAt < e.windowEnd {
		e.windowEnd = max(e.windowEnd, e.now+min(tryWindow, e.windowEnd-sl.dialedAt))
		e.timers.set(&e.windowTimer, e.windowEnd)
	}
	sl.resolving = false
}

// whyNoLeader explains why a request has no reply.
func (e *engine) whyNoLeader() string {
	reason := "no node knows a leader"
	switch {
	case slices.ContainsFunc(e.sessions, e.leads):
		reason = fmt.Sprintf("the leader %s has not answered", e.leader)
	case len(e.sessions) == 0:
		reason = "no node is connected"
	case e.leader != "":
		reason = fmt.Sprintf("the leader %s is not reachable", e.leader)
	case e.domain.Name != "" && !slices.ContainsFunc(e.sessions, func(s *session) bool { return s.Domain == e.domain }):
		reason = fmt.Sprintf("no connected node belongs to the domain %s, which this broker follows", e.domain.Name)
	}
	if failures := e.describeFailures(); failures != "" {
		reason += " (" + failures + ")"
	}
	return reason + "; check the addresses, and the cluster with `ticketing status`"
}
