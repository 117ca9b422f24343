package ticketing

import (
	"container/list"
	"time"

	"ticketing/internal/wire"
)

// The deadlines of the specification's "Client library" section.
const (
	stepTimeout     = 3 * time.Second // each of connect, TLS, banner and first line
	lookupTimeout   = 20 * time.Second
	lookupPatience  = 250 * time.Millisecond // when an earlier answer exists
	nextIPDelay     = 250 * time.Millisecond
	tryWindow       = 3 * time.Second
	handoverTime    = time.Second // for which a try-acquire follows a planned change of leader
	doubtAfter      = 4 * time.Second
	silenceLimit    = 10 * time.Second
	replyGrace      = 5 * time.Second // after an acquire's wait
	deposedGrace    = 2 * time.Second
	commandTimeout  = 5 * time.Second
	attemptTimeout  = 1500 * time.Millisecond
	attemptMinimum  = 250 * time.Millisecond
	cancelTimeout   = 3 * time.Second
	inspectTimeout  = 5 * time.Second
	pollTimeout     = 15 * time.Second // the leader answers a watch after 10 s
	holderTimeout   = 100 * time.Millisecond
	checkTimeout    = 500 * time.Millisecond // of a leader check
	grantMargin     = 100 * time.Millisecond // for a grant to arrive before a context's deadline
	graceTimeout    = 2 * time.Second        // for the work of Lead that holds no lease, when the broker drains
	resignTimeout   = 500 * time.Millisecond // for the work of Lead, when the broker closes
	futureDomainMax = 60 * 24 * time.Hour
)

const (
	// heartbeat is the longest time between two calls of advance, unless the process is frozen.
	heartbeat = 250 * time.Millisecond
	stallMin  = 4 * heartbeat
	// sleepMin is how far the wall clock must run ahead of the elapsed clock to suggest that the machine has slept.
	sleepMin = time.Second

	callsMax    = 100_000      // open acquires, and separately open inspections
	commandsMax = 2 * callsMax // so that every acquire can be cancelled
)

// The engine makes all of a broker's decisions. It reads no clock, opens no socket and never blocks. Its owner
// serialises all calls, and calls advance before each.
type engine struct {
	now      instant
	wokeAt   instant   // the end of the last stall
	wallZero time.Time // the date at which the elapsed clock read 0, according to the latest noteDate
	timers   timers
	report   reporter
	dial     func(*slot)   // must lead to one call of opened or dialFailed
	random   func() uint64 // for owners and jitter
	name     string
	identity identity

	// standIn is set for the engine of a test's ticket. Its time stands still, and every command succeeds at once.
	standIn bool

	pool
	route
	handover
	overload

	calls       int // open acquires
	callsBegun  uint64
	markers     markers
	waiting     waitingCalls
	unsent      list.List             // of *acquire
	commands    list.List             // of *command
	inspections list.List             // of *inspection
	tickets     map[*Ticket]struct{}  // those that can still be lost
	held        map[*Ticket]struct{}  // those whose release has not begun, for which a drain waits
	unconfirmed map[string][]*command // open releases and cancels for which nobody waits, by key

	firstAfterStop  uint64 // the position of the first call after the leaders were told to stop, or 0 until then
	draining        bool   // no new ticket is accepted
	closing         bool
	stopped         bool
	unconfirmedEnds int // releases and cancels that failed, and may have left a key held
}

func (e *engine) start(now instant, t target) {
	e.now, e.wokeAt = now, now-commandTimeout
	e.tickets, e.held = map[*Ticket]struct{}{}, map[*Ticket]struct{}{}
	e.unconfirmed, e.waiting.byKey = map[string][]*command{}, map[string]int{}
	e.explanations = map[string]*inspection{}
	e.failures = map[string]*Error{}
	e.markers = markers{pending: map[marker]*timer{}, grantedAt: map[string]instant{}, warned: map[string]bool{}}
	e.windowTimer.run = e.flush
	e.handoverTimer.run = e.flush
	e.huntTimer.run = e.hunt
	e.openWindow()
	e.configure(t)
}

// advance sets the time and runs everything that is due.
func (e *engine) advance(now instant) {
	if e.standIn {
		return
	}
	gap := now - e.now
	e.now = max(e.now, now)
	if gap >= stallMin {
		e.wokeAt = now
	}
	if gap >= doubtAfter {
		e.thaw()
	}
	e.timers.runDue(e.now)
}

// noteDate asks the leader about every ticket if the wall clock has jumped ahead, because the machine may have slept
// while the elapsed clock stood still. Somebody may also have set the clock, so only the answer can lose a ticket.
func (e *engine) noteDate(date time.Time) {
	before := e.wallZero
	if e.wallZero = date.Round(0).Add(-e.now); before.IsZero() || e.wallZero.Sub(before) <= sleepMin {
		return
	}
	e.thaw()
	for t := range e.tickets {
		e.verify(t)
	}
}

func (e *engine) newID() uint64 { return e.random() | wire.OwnerBit }

// admit returns the reason why a new call cannot start, if there is one.
func (e *engine) admit(open int) *Error {
	switch {
	case e.closing:
		return closedError()
	case open >= callsMax:
		return newError(ErrBusy, "this broker already has %d open calls; wait until some have ended", callsMax)
	}
	return e.refusal
}

// beginDraining fails every call that waits for a lock, and all later ones. Tickets are still looked after.
func (e *engine) beginDraining() {
	if !e.draining {
		e.draining, e.unconfirmedEnds = true, 0
	}
	for _, s := range e.sessions {
		for _, a := range s.waiting() {
			err := a.indeterminate("the broker was closed").because(ErrClosed)
			err.Unavailable, err.cutShort = false, a.position < e.firstAfterStop
			e.abandon(a, err)
		}
		s.submitPostponed()
	}
	for _, a := range e.parked() {
		err := closedError()
		err.cutShort = a.position < e.firstAfterStop
		e.abandon(a, err)
	}
}

// beginClosing follows beginDraining, and fails all other open calls. Releases and cancels continue.
func (e *engine) beginClosing() {
	e.closing = true
	e.dropMarkerReleases()
	e.failInspections(closedError())
	for t := range e.tickets {
		e.stopExtending(t, closedError())
	}
	e.announce()
}

// stop ends all sessions and dials.
func (e *engine) stop() {
	e.stopped = true
	for _, c := range snapshot[*command](&e.commands) {
		e.finish(c, false, c.unanswered(e))
	}
	for len(e.slots) > 0 {
		e.removeSlot(e.slots[0])
	}
	for len(e.sessions) > 0 {
		e.end(e.sessions[0], nil)
	}
}

// snapshot copies a list, so that a loop can change it.
func snapshot[T any](l *list.List) []T {
	values := make([]T, 0, l.Len())
	for element := l.Front(); element != nil; element = element.Next() {
		values = append(values, element.Value.(T))
	}
	return values
}

// A result passes one outcome from the engine to the goroutines that wait for it.
type result[T any] struct {
	done  chan struct{}
	value T
	err   *Error
}

func newResult[T any]() result[T] { return result[T]{done: make(chan struct{})} }

func (r *result[T]) set(value T, err *Error) {
	r.value, r.err = value, err
	close(r.done)
}

func isClosed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}

// retryDelay is the pause before a request is repeated after so many refusals: none, then 10 ms to 200 ms.
func retryDelay(refusals int) time.Duration {
	if refusals < 2 {
		return 0
	}
	return min(10*time.Millisecond<<min(refusals-2, 5), 200*time.Millisecond)
}
