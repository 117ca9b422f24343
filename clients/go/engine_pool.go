package ticketing

import (
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"time"

	"ticketing/internal/wire"
)

const (
	hintedMax     = 8
	backoffMin    = 100 * time.Millisecond
	backoffMax    = 3200 * time.Millisecond
	stableSession = time.Second // a shorter session does not reset the back-off
	fastHunts     = 20
	slowHunts     = 5 // later ones pause as long as a reconnect does in an outage
)

// The pool is the part of the engine that keeps connections open.
type pool struct {
	addresses []string // the configured ones
	slots     []*slot
	sessions  []*session
	failures  map[string]*Error // why an address has no session
	refusal   *Error            // set while the cluster refuses this broker
	huntTimer timer
	hunts     int
	huntedFor string // the leader that was named last
	redialled bool   // the hunt has closed a session
}

// A slot keeps one connection to an address.
type slot struct {
	address  string
	hinted   bool // a node named the address
	session  *session
	dialling bool
	dialedAt instant
	failedAt instant // when a dial last failed
	pending  string  // what the dial waits for, if that may explain a call's failure
	removed  bool
	retry    timer
	backoff  time.Duration

	node     string // the node that the last connection reached
	balanced bool   // connections have reached different nodes

	tried     bool // a dial has ended since the try window opened
	resolving bool // the dial is looking up a name
}

// configure applies an accepted configuration.
func (e *engine) configure(t target) {
	if e.stopped {
		return
	}
	e.identity.acceptTarget(t)
	e.setAddresses(t.addresses)
	for _, s := range slices.Clone(e.sessions) {
		if e.identity.contradicts(s.ClusterID) {
			e.broke(s, newError(ErrNotConnected, "the configuration now names the cluster %s", t.clusterID))
		}
	}
}

// setAddresses applies a list of addresses. Sessions to other addresses stay open, but are not dialled again.
func (e *engine) setAddresses(addresses []string) {
	if slices.Equal(addresses, e.addresses) {
		return
	}
	e.addresses = addresses
	count := map[string]int{}
	for _, sl := range slices.Clone(e.slots) {
		if slices.Contains(addresses, sl.address) {
			sl.hinted = false
			count[sl.address]++
		} else if !sl.hinted && sl.session == nil {
			e.removeSlot(sl)
		}
	}
	for _, address := range addresses {
		// A lone address gets a spare connection.
		for n := count[address]; n < 1 || n < 2 && len(addresses) == 1; n++ {
			e.addSlot(&slot{address: address})
		}
	}
	e.judgeRefusal()
}

func (e *engine) addSlot(sl *slot) {
	sl.retry.run = func() { e.redial(sl) }
	e.slots = append(e.slots, sl)
	e.redial(sl)
}

func (e *engine) removeSlot(sl *slot) {
	sl.removed = true
	e.timers.stop(&sl.retry)
	e.slots = slices.DeleteFunc(e.slots, func(other *slot) bool { return other == sl })
	delete(e.failures, sl.address)
}

// redial dials at once, if the slot needs a connection.
func (e *engine) redial(sl *slot) {
	e.timers.stop(&sl.retry)
	if !sl.removed && !sl.dialling && (sl.session == nil || sl.session.inDoubt()) {
		sl.dialling, sl.dialedAt = true, e.now
		e.dial(sl)
	}
}

func (e *engine) redialLater(sl *slot) {
	wanted := slices.Contains(e.addresses, sl.address) || sl.hinted && (sl.address == e.leader || e.isMember(sl) && e.needsMembers())
	if !wanted && sl.session == nil {
		e.removeSlot(sl)
	}
	if !sl.removed {
		sl.backoff = min(max(2*sl.backoff, backoffMin), backoffMax)
		e.timers.set(&sl.retry, e.now+e.jittered(sl.backoff))
	}
}

func (e *engine) jittered(pause time.Duration) time.Duration {
	return pause - time.Duration(e.random()%uint64(pause/4))
}

// dialHint connects to a leader that a session named, if that is safe.
func (e *engine) dialHint(from *session, address string) {
	known := false
	for _, sl := range e.slots {
		if sl.address == address || sl.node == address && !sl.balanced && (sl.session != nil || len(e.addresses) > 1) {
			known = true
			if sl.retry.running() {
				e.timers.set(&sl.retry, min(sl.retry.at, sl.dialedAt+backoffMin))
			}
		}
	}
	if !known && from.Node != address && from.mayName(address) {
		e.addHinted(&slot{address: address})
	}
}

// mayName reports whether it is safe to dial an address that the session's node has named.
func (s *session) mayName(address string) bool {
	return s.verified || isLoopback(s.slot.address) && isLoopback(address)
}

// addHinted adds a slot for an address that a node has named. Members do not count towards the limit, because their list
// has its own.
func (e *engine) addHinted(sl *slot) {
	hinted := slices.DeleteFunc(slices.Clone(e.slots), func(other *slot) bool { return !other.hinted || e.isMember(other) })
	if len(hinted) >= hintedMax {
		e.removeSlot(hinted[0])
		if s := hinted[0].session; s != nil {
			e.end(s, nil)
		}
	}
	sl.hinted = true
	e.addSlot(sl)
}

// A greeting is the outcome of a handshake.
type greeting struct {
	wire.Banner
	leader   string // according to this node
	verified bool   // TLS verified the node's certificate
	token    string // the client token that the handshake uses

	frozenAt  instant       // within the freeze that the first line waited through, or 0
	roundTrip time.Duration // that of the handshake, until the session measures a shorter one
}

func (e *engine) checkNode(g greeting) *Error {
	return e.identity.checkNode(g.ClusterID, g.token, len(e.sessions) > 0)
}

// opened turns a dial into a session. It returns nil if the connection is not wanted.
func (e *engine) opened(sl *slot, g greeting, l link) *session {
	// Another handshake may have settled the cluster ID since this banner arrived.
	if foreign := e.checkNode(g); foreign != nil {
		e.dialFailed(sl, foreign)
		return nil
	}
	if sl.hinted && !g.verified && g.Domain != e.domain && !e.identity.confirms(g.ClusterID) {
		// Behind a tunnel, a loopback port may belong to a local development cluster.
		e.dialFailed(sl, newError(ErrProtocol, "it belongs to another cluster"))
		return nil
	}
	old := sl.session
	sl.dialling, sl.resolving, sl.tried = false, false, true
	if sl.removed || old != nil && !old.inDoubt() {
		return nil
	}
	sl.balanced = sl.balanced || sl.node != "" && sl.node != g.Node
	sl.node = g.Node
	e.identity.acceptNode(g.ClusterID, g.token)
	e.identity.learn(g.Node)
	s := e.newSession(sl, g, l)
	sl.session = s
	failure := e.failures[sl.address]
	delete(e.failures, sl.address)
	e.refusal = nil
	e.hear(s, g.leader, true)
	if failure != nil && !s.ended {
		e.report.log(noCall, slog.LevelInfo, "connected again", "address", sl.address)
	}
	if old != nil && !s.ended {
		e.replace(old, s)
	}
	if e.reroute(); s == e.current {
		e.waiting.outage = false
	}
	return s
}

func (e *engine) dialFailed(sl *slot, err *Error) {
	sl.dialling, sl.resolving, sl.tried = false, false, true
	if sl.removed {
		return
	}
	sl.failedAt = e.now
	e.noteFailure(sl.address, err)
	e.redialLater(sl)
	e.lostTouch(sl.address)
	e.lostTouch(sl.node)
	e.judgeRefusal()
	e.reroute()
}

func (e *engine) noteFailure(address string, err *Error) {
	if last := e.failures[address]; last == nil || last.Kind != err.Kind {
		level := slog.LevelWarn
		if e.redialled { // Redials keep reaching the same stopped nodes throughout an outage.
			level = slog.LevelInfo
		}
		e.report.log(noCall, level, "a node is unavailable; the broker keeps trying", "address", address, "reason", err.message)
	}
	e.failures[address] = err
}

// judgeRefusal decides whether the cluster refuses this broker, and if so fails the calls that wait for it.
// A failure of kind ErrNotConnected may pass by itself. Every other kind needs an operator.
func (e *engine) judgeRefusal() {
	e.refusal = nil
	var permanent, rejected, down int
	var kind Kind
	undecided := slices.ContainsFunc(e.addresses, func(address string) bool { return e.failures[address] == nil })
	for _, address := range e.addresses {
		switch failure := e.failures[address]; {
		case failure == nil:
		case failure.expired && undecided:
			// Nodes with expired certificates still vote, so an address that has not failed yet may lead.
		case failure.foreign && len(e.identity.members) > 0:
			// A retired address may have been reused, and the members are dialled next.
		case failure.Kind == ErrNotConnected:
			down++
		default:
			permanent++
			if failure.Kind == ErrAuth {
				rejected++
			}
			if kind != ErrAuth {
				kind = failure.Kind
			}
		}
	}
	all := len(e.addresses)
	if len(e.sessions) > 0 || !(2*permanent > all || 2*rejected == all && rejected+down == all) {
		return
	}
	e.refusal = newError(kind, "cannot use the cluster: %s", e.describeFailures())
	e.failInspections(e.refusal)
	for _, a := range e.parked() {
		e.abandon(a, e.refusal)
	}
	if kind == ErrAuth {
		for _, c := range snapshot[*command](&e.commands) {
			e.finish(c, false, e.refusal)
		}
	}
	e.announce()
}

func (e *engine) describeFailures() string {
	var reasons []string
	where := map[string][]string{}
	for _, sl := range e.slots {
		var reason string
		if failure := e.failures[sl.address]; failure != nil {
			reason = failure.message
		} else if len(e.sessions) == 0 { // A session shows that the TLS setting is right.
			reason = sl.pending
		}
		if reason != "" && !slices.Contains(where[reason], sl.address) {
			if where[reason] == nil {
				reasons = append(reasons, reason)
			}
			where[reason] = append(where[reason], sl.address)
		}
	}
	for i, reason := range reasons {
		reasons[i] = fmt.Sprintf("%s: %s", strings.Join(where[reason], ", "), reason)
	}
	return strings.Join(reasons, "; ")
}

// planHunt keeps redialling load balancers for as long as no session reaches the leader.
func (e *engine) planHunt() {
	switch {
	case e.current != nil:
		e.hunts, e.redialled = 0, false
		e.timers.stop(&e.huntTimer)
	case e.huntTimer.running():
	case e.hunts < fastHunts:
		e.timers.set(&e.huntTimer, e.now+50*time.Millisecond)
	case e.hunts < fastHunts+slowHunts:
		e.timers.set(&e.huntTimer, e.now+time.Second)
	default:
		e.timers.set(&e.huntTimer, e.now+e.jittered(backoffMax))
	}
}

func (e *engine) hunt() {
	e.hunts++
	unseen := e.leader != "" && !slices.ContainsFunc(e.slots, func(sl *slot) bool { return sl.node == e.leader })
	for _, s := range e.sessions {
		sl := s.slot
		mayBeBalancer := s.Node != sl.address && (len(e.addresses) == 1 || sl.balanced || unseen)
		// A leader without a domain has restarted. If it cannot rejoin, it will never name its successor.
		mayLead := s.Node == e.leader && s.Domain.Name != ""
		if mayBeBalancer && sl.session == s && !mayLead && len(s.acquires)+len(s.commands) == 0 {
			e.redialled = true
			e.end(s, nil)
			sl.backoff = 0 // The session might have lasted.
			e.redial(sl)
			break
		}
	}
	e.planHunt()
}
