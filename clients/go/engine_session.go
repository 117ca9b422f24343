package ticketing

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"ticketing/internal/wire"
)

const outputMax = 64 << 20

// A link is the engine's handle on a connection. None of its methods blocks or calls the engine.
type link interface {
	// flush says that the session has output.
	flush()
	// drain asks for a call of drained once everything that has already arrived has been passed to received.
	drain()
	close()
}

// A session is an authenticated connection and the table of its unanswered requests.
type session struct {
	greeting
	link     link
	slot     *slot
	output   []byte
	ended    bool
	handedOn bool // the node ended the session in a planned change of leader
	openedAt instant
	readAt   instant
	heardAt  instant  // when the node named its leader
	members  []string // the latest list from this node

	acquires    map[uint64]*acquire
	inspections map[uint64]*inspection
	commands    map[uint64][]attempt // by token or owner, oldest first
	abandoned   tombstones
	postponed   map[uint64]*command // unsent cancels, by owner

	requests     uint64      // how many acquires were written
	check        *inspection // the latest leader check
	checkFollows uint64      // how many acquires were written before it
	unread       int         // the used part of the send window
	probedAt     instant     // when the latest probe of the send window was written
	servedAt     instant     // when the node last proved that it leads a majority

	// The reasons for doubt.
	silent    bool // a keep-alive is missing
	stale     bool // the process was frozen, and the socket has not been drained since
	overdue   bool // an attempt is unanswered
	overdueAt instant

	proofAsked bool // a call has doubted the session for its frozen handshake

	onDrain, onNextDrain []func() // see afterDrain

	silence timer
	deposed timer
	linger  timer
}

// tombstones remembers abandoned requests, whose replies may or may not come.
type tombstones struct {
	recent, older map[uint64]struct{}
	since         instant
}

func (t *tombstones) add(id uint64, now instant) {
	if t.recent == nil || len(t.recent) >= callsMax || now-t.since > wire.MaxWaitSeconds*time.Second+replyGrace {
		t.recent, t.older, t.since = map[uint64]struct{}{}, t.recent, now
	}
	t.recent[id] = struct{}{}
}

func (t *tombstones) take(id uint64) bool {
	before := len(t.recent) + len(t.older)
	delete(t.recent, id)
	delete(t.older, id)
	return len(t.recent)+len(t.older) < before
}

func (s *session) inDoubt() bool  { return s.silent || s.stale || s.overdue }
func (s *session) replaced() bool { return s.slot.session != s }
func (s *session) healthy() bool  { return !s.inDoubt() && !s.replaced() }

// measure takes the time that a reply took, which is at least one round trip.
func (s *session) measure(took time.Duration) { s.roundTrip = min(s.roundTrip, took) }

// patience returns how long a serving leader may take over a reply that is due.
func (s *session) patience() time.Duration { return checkTimeout + s.roundTrip }

// waiting returns the session's acquires, oldest call first.
func (s *session) waiting() []*acquire {
	return slices.SortedFunc(maps.Values(s.acquires), func(a, b *acquire) int { return cmp.Compare(a.began, b.began) })
}

func (e *engine) newSession(sl *slot, g greeting, l link) *session {
	s := &session{
		greeting: g, link: l, slot: sl, openedAt: e.now, readAt: e.now, servedAt: -never, postponed: map[uint64]*command{},
		acquires: map[uint64]*acquire{}, inspections: map[uint64]*inspection{}, commands: map[uint64][]attempt{},
	}
	s.silence.run = func() { e.checkSilence(s) }
	s.linger.run = func() { e.retire(s) }
	s.deposed.run = func() {
		e.accuse(s, "it did not answer after another node became the leader", func() bool {
			return len(s.acquires) > 0 && s.Node != e.leader
		})
	}
	e.timers.set(&s.silence, e.now+doubtAfter)
	e.sessions = append(e.sessions, s)
	e.report.event(noCall, nil, Event{Kind: EventSessionOpened, Detail: sl.address})
	hello := wire.AppendReadsQueueFull(wire.AppendHello(nil, e.name))
	// An older node would close the session after either of these frames.
	if g.Explains {
		hello = wire.AppendReadsExplanations(hello)
	}
	if g.ClusterID != "" {
		hello = wire.AppendMembers(hello)
	}
	e.write(s, wire.AppendClockSample(hello, microseconds(e.now)))
	return s
}

func microseconds(t instant) uint64 { return uint64(t.Microseconds()) }

// write takes the session's output with a frame appended. From here on the frame counts as sent.
func (e *engine) write(s *session, output []byte) {
	s.output = output
	s.link.flush()
	if len(output) > outputMax || len(s.commands) > commandsMax {
		s.link.close() // The reader then ends the session.
	}
}

// received handles the complete replies in input, and returns their size.
func (e *engine) received(s *session, input []byte) (used int) {
	doubted := s.inDoubt()
	s.readAt = e.now
	if s.silent && !s.stale && !s.ended {
		s.silent = false
		e.timers.set(&s.silence, e.now+doubtAfter)
	}
	for !s.ended {
		reply, size, err := wire.Decode(input[used:])
		if size > 0 {
			used += size
			err = e.handle(s, &reply)
		}
		if err != nil {
			e.broke(s, newError(ErrNotConnected, "it broke the protocol: %v", err))
		} else if size == 0 {
			break
		}
	}
	if doubted && !s.inDoubt() {
		e.reroute()
	}
	if s == e.current {
		e.waiting.outage = false
		e.leaveDeadSessions()
	}
	e.retire(s)
	return used
}

func (e *engine) handle(s *session, r *wire.Reply) error {
	switch r.Op {
	case wire.KeepAlive:
		// An earlier keep-alive proves only one direction.
		s.overdue = s.overdue && e.now < s.overdueAt+doubtAfter
		e.write(s, wire.AppendClockSample(s.output, microseconds(e.now)))
	case wire.Leader:
		e.hear(s, r.Text, false)
		e.reroute()
	case wire.Members:
		if s.ClusterID == "" {
			return errors.New("it listed its members without a request")
		}
		e.heardMembers(s, r.Members)
	case wire.Explained:
		if a := s.acquires[r.ID]; a != nil {
			a.causes.add(r.Explanation)
		} else if q := s.inspections[r.ID]; q != nil {
			q.causes.add(r.Explanation)
		}
	case wire.Moved:
		s.handedOn = true
		e.resigned(s)
		if s.Domain == e.domain && s.Domain.Name != "" {
			e.demote(s.Node)
			e.hear(s, r.Text, false)
		}
		e.end(s, nil)
		e.reroute()
	case wire.Failed:
		if r.Text == "no_leader" {
			e.resigned(s)
		}
		s.handedOn = r.Text == "no_leader" || r.Text == "shutting_down" && e.leader != "" && e.leader != s.Node
		e.broke(s, failureOf(r.Text))
	default:
		s.overdue = false
		if !s.stale && s.provesMajority(r) {
			s.servedAt = e.now
		}
		return e.match(s, r)
	}
	return nil
}

// failureOf translates the reason of an E frame.
func failureOf(reason string) *Error {
	if reason == "auth_failed" {
		return newError(ErrAuth, "the client token is missing, wrong or removed (auth_failed); use the one in the cluster's client.toml")
	}
	err := newError(ErrNotConnected, "the node closed the session with %q", reason)
	err.stopping = reason == "shutting_down"
	return err
}

var errWrongKey = errors.New("a reply has another key than its request")

// match passes a reply to the request that it answers.
func (e *engine) match(s *session, r *wire.Reply) error {
	switch r.Op {
	case wire.Released, wire.Extended, wire.NotHeld:
		return e.commandAnswered(s, r)
	}
	if a := s.acquires[r.ID]; a != nil {
		s.measure(e.now - a.sentAt)
		return e.acquireAnswered(a, r)
	}
	if q := s.inspections[r.ID]; q != nil {
		s.measure(e.now - q.sentAt)
		return e.inspectionAnswered(q, r)
	}
	if !s.abandoned.take(r.ID) {
		return e.commandAnswered(s, r)
	}
	e.dropPostponed(s, r.ID)
	if r.Op.IsGrant() && e.follow(s) {
		e.submit(&command{op: opRelease, id: r.Token, key: r.Text, values: noCall})
	}
	return nil
}

// notLeading handles a V reply.
func (e *engine) notLeading(s *session) {
	leader := e.leader
	e.resigned(s)
	if s.Domain == e.domain {
		e.demote(s.Node)
	}
	if leader != e.leader {
		e.reroute()
	}
}

func (e *engine) checkSilence(s *session) {
	if e.now < s.readAt+doubtAfter {
		e.timers.set(&s.silence, s.readAt+doubtAfter)
		return
	}
	tooLong := func() bool { return e.now >= s.readAt+silenceLimit }
	if tooLong() {
		e.accuse(s, fmt.Sprintf("it was silent for %v", silenceLimit), tooLong)
		e.timers.set(&s.silence, e.now+doubtAfter)
	} else {
		e.timers.set(&s.silence, s.readAt+silenceLimit)
	}
	if !s.silent {
		s.silent = true
		e.redial(s.slot)
		e.reroute()
	}
}

// doubtNode handles an overdue attempt. Whatever has cut off one connection to a node has probably cut off all.
func (e *engine) doubtNode(node string) {
	for _, s := range e.sessions {
		if s.Node == node && !s.overdue {
			s.overdue, s.overdueAt = true, e.now
			e.redial(s.slot)
		}
	}
	if e.current != nil && e.current.overdue {
		e.reroute()
	}
}

// thaw handles the end of a freeze, during which any connection may have died.
func (e *engine) thaw() {
	for _, s := range e.sessions {
		s.doubtAfterFreeze()
	}
	for _, sl := range e.slots {
		e.redial(sl)
	}
	e.openWindow()
	e.reroute()
}

// doubtFrozenHandshakes doubts the sessions that have shown no life since a freeze in their handshake, if a call began
// after that freeze. Earlier calls use them, because a replacement could come too late.
func (e *engine) doubtFrozenHandshakes(began instant) {
	for _, s := range e.sessions {
		// What was waiting behind the first line is read at once.
		if s.frozenAt == 0 || began < s.frozenAt || s.readAt >= s.openedAt+drainTime {
			continue
		}
		s.frozenAt, s.proofAsked = 0, true
		s.doubtAfterFreeze()
		e.redial(s.slot)
		if s == e.current {
			e.chooseCurrent()
		}
	}
}

// awaitsProof reports whether a wait that started at began lacks the leader only because a handshake was frozen,
// and the search for a replacement still has time.
func (e *engine) awaitsProof(began instant) bool {
	return e.now < e.windowEnd && slices.ContainsFunc(e.sessions, func(s *session) bool {
		return e.leads(s) && s.proofAsked && began < s.openedAt+doubtAfter
	})
}

// doubtAfterFreeze distrusts the session until bytes arrive that were not already waiting in its socket.
func (s *session) doubtAfterFreeze() {
	s.stale, s.silent = true, true
	s.link.drain()
}

// replace moves to the session that was dialled because old is in doubt.
func (e *engine) replace(old, s *session) {
	if e.leads(s) && e.current == nil {
		e.current = s
		e.repeatCommands(func(*session) bool { return true })
	}
	e.timers.set(&old.linger, e.now+commandTimeout)
	e.retire(old)
}

// retire closes a replaced session once no acquire would lose its queue position. It first gives a slow leader
// time for its late replies.
func (e *engine) retire(s *session) {
	if s.replaced() && !s.stale && len(s.acquires) == 0 && (len(s.commands) == 0 || !s.linger.running()) {
		e.end(s, nil)
	}
}

// afterDrain runs f once the socket has been read, unless the session ends first. Silence proves nothing before
// that, because after a freeze the missing bytes are waiting there.
func (e *engine) afterDrain(s *session, f func()) {
	if len(s.onDrain) > 0 {
		// Restarting the drain in progress each time could postpone its end for ever.
		s.onNextDrain = append(s.onNextDrain, f)
		return
	}
	s.onDrain = append(s.onDrain, f)
	s.link.drain()
}

// accuse closes a session if a reason still stands after the socket has been read.
func (e *engine) accuse(s *session, reason string, stands func() bool) {
	if stands() {
		e.afterDrain(s, func() {
			if stands() {
				e.broke(s, newError(ErrNotConnected, "%s", reason))
			}
		})
	}
}

func (e *engine) drained(s *session) {
	waiting := s.onDrain
	s.onDrain, s.onNextDrain, s.stale = s.onNextDrain, nil, false
	if len(s.onDrain) > 0 {
		s.link.drain()
	}
	for _, f := range waiting {
		if !s.ended {
			f()
		}
	}
	e.retire(s)
}

// broke ends a session that has failed.
func (e *engine) broke(s *session, failure *Error) {
	if !s.ended {
		e.end(s, failure)
		e.lostTouch(s.Node)
		e.reroute()
	}
}

// end closes a session. The failure is nil if the broker merely has no use for it. The caller reroutes if the
// session may have been the current one.
func (e *engine) end(s *session, failure *Error) {
	if s.ended {
		return
	}
	sl := s.slot
	s.ended = true
	s.link.close()
	e.timers.stop(&s.silence)
	e.timers.stop(&s.deposed)
	e.timers.stop(&s.linger)
	e.sessions = slices.DeleteFunc(e.sessions, func(other *session) bool { return other == s })
	e.report.event(noCall, nil, Event{Kind: EventSessionEnded, Detail: sl.address, Duration: e.now - s.openedAt})
	if e.current == s {
		if e.current = e.leaderSession((*session).healthy); e.current == nil {
			e.openWindow()
		}
	}
	if sl.session == s {
		sl.session = nil
		if e.now-s.openedAt >= stableSession {
			sl.backoff = 0
		}
		if failure != nil && !sl.removed {
			e.noteFailure(sl.address, failure)
		}
		e.redialLater(sl)
	}
	if len(s.commands) > 0 {
		e.repeatCommands(func(last *session) bool { return last == s })
	}
	s.submitPostponed()
	for _, a := range s.waiting() {
		e.acquireLost(a, failure)
	}
	for _, q := range s.inspections {
		if q.isCheck {
			e.endInspection(q, nil, errCheckFailed)
		}
	}
	e.judgeRefusal()
}
