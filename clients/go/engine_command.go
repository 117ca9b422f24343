package ticketing

import (
	"container/list"
	"context"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"ticketing/internal/wire"
)

type operation string

const (
	opRelease operation = "release"
	opExtend  operation = "extension"
	opCancel  operation = "cancel"
)

// replacementPatience is how long an overdue command waits for a new connection before it uses an old one.
const replacementPatience = 500 * time.Millisecond

// A command is a release, extension or cancel. Each is idempotent, so it is repeated until any attempt is answered.
type command struct {
	op       operation
	id       uint64 // the token, or the owner to cancel
	key      string
	lease    uint16
	ticket   *Ticket
	values   context.Context // for reports
	origin   *session        // where the request to cancel is waiting
	deadline instant         // if zero, submit sets it
	atLeast  instant         // the command continues until then, whatever its deadline is
	optional bool            // its failure is not reported

	element   *list.Element
	finished  bool
	holdsBack bool     // an acquire waits for this release
	last      *session // of the latest attempt
	awaited   bool     // that attempt is not yet overdue
	attempts  int
	timer     timer
	callbacks []func(held bool, err *Error)
}

// An attempt is one unanswered frame of a command.
type attempt struct {
	command *command
	sentAt  instant
}

// then adds a function for the outcome. Without an error, held says whether the command found its grant or request.
func (c *command) then(callback func(held bool, err *Error)) {
	c.callbacks = append(c.callbacks, callback)
}

func (c *command) unanswered(e *engine) *Error {
	next := "the key is free at the latest when its lease expires"
	if c.op == opExtend {
		next = "the earlier end of the lease still applies"
	}
	return outage(ErrIO, "the %s of %q is not confirmed: %s; %s", c.op, c.key, e.whyNoLeader(), next)
}

func (e *engine) submit(c *command) {
	switch {
	case e.standIn:
		e.prolong(c.ticket, e.now+seconds(c.lease))
		e.finish(c, true, nil)
	case e.refusal != nil && e.refusal.Kind == ErrAuth:
		e.finish(c, false, e.refusal)
	case e.commands.Len() >= commandsMax:
		e.finish(c, false, newError(ErrBusy, "cannot send the %s of %q: %d others are unanswered; try again later",
			c.op, c.key, commandsMax))
	default:
		if c.deadline == 0 {
			c.deadline = e.now + commandTimeout
		}
		c.timer.run = func() { e.commandDue(c) }
		c.element = e.commands.PushBack(c)
		e.attempt(c)
	}
}

// limit gives a command without a deadline the usual one.
func (e *engine) limit(c *command) {
	c.deadline = min(c.deadline, e.now+commandTimeout)
}

// attempt sends a command to the leader, if a session reaches it.
func (e *engine) attempt(c *command) {
	s, timeout := e.current, attemptTimeout
	if origin := c.origin; c.attempts == 0 && origin != nil && !origin.ended && (e.leader == "" || e.leads(origin)) {
		// On its own session, a cancel needs no log entry and cannot overtake its request.
		s, timeout = origin, cancelTimeout
	} else {
		c.origin = nil
	}
	if s == nil {
		s = e.lastResort()
	}
	if c.op == opExtend && c.ticket.leaseEnd() != 0 { // It is 0 during an adoption.
		timeout = min(max((c.ticket.leaseEnd()-e.now)/3, attemptMinimum), attemptTimeout)
	}
	c.last, c.awaited = s, s != nil
	e.wakeCommand(c, timeout)
	if s == nil {
		return
	}
	c.attempts++
	s.commands[c.id] = append(s.commands[c.id], attempt{c, e.now})
	switch c.op {
	case opRelease:
		e.write(s, wire.AppendRelease(s.output, c.id, c.key))
	case opExtend:
		e.write(s, wire.AppendExtend(s.output, c.id, c.lease, c.key))
	case opCancel:
		e.write(s, wire.AppendCancel(s.output, c.id, c.key))
	}
}

// lastResort returns a session to the leader although it is in doubt, because a command that waits may cost a lease.
func (e *engine) lastResort() *session {
	if s := e.leaderSession(func(s *session) bool { return !s.replaced() }); s != nil {
		return s
	}
	// Behind a load balancer, the replacement may have reached another node.
	return e.leaderSession(func(*session) bool { return true })
}

// giveUpAt returns a command's deadline. After a stall, a reply may be waiting in the socket.
func (e *engine) giveUpAt(c *command) instant {
	return max(c.deadline, c.atLeast, e.wokeAt+attemptTimeout)
}

func (e *engine) wakeCommand(c *command, after time.Duration) {
	e.timers.set(&c.timer, min(e.now+after, e.giveUpAt(c)))
}

func (e *engine) commandDue(c *command) {
	switch s := c.last; {
	case e.now >= e.giveUpAt(c):
		e.finish(c, false, c.unanswered(e))
	case c.op == opCancel && c.awaited && e.serves(s):
		e.wakeCommand(c, checkTimeout) // The leader is only busy, and a new connection would add to its load.
	case c.awaited && !s.ended:
		c.awaited = false
		e.wakeCommand(c, replacementPatience)
		if s == c.origin {
			// Closing the session is the other way to take the request out of the queue.
			e.accuse(s, "it did not answer a cancel", func() bool { return !c.finished })
		}
		e.doubtNode(s.Node)
	default:
		e.attempt(c)
	}
}

// repeatCommands sends the commands that are unsent, or whose latest attempt went to a session that is no good.
func (e *engine) repeatCommands(noGood func(last *session) bool) {
	// A leader change in a rush leaves thousands of cancels, and holders must not wait for them.
	for _, cancels := range []bool{false, true} {
		for element := e.commands.Front(); element != nil; element = element.Next() {
			if c := element.Value.(*command); (c.op == opCancel) == cancels && (c.last == nil || noGood(c.last)) {
				e.attempt(c)
			}
		}
	}
}

func (e *engine) commandAnswered(s *session, r *wire.Reply) error {
	attempts := s.commands[r.ID]
	i := slices.IndexFunc(attempts, func(a attempt) bool {
		switch r.Op {
		case wire.Released:
			return a.command.op != opExtend
		case wire.Extended:
			return a.command.op == opExtend
		}
		return r.Op == wire.NotHeld || r.Op == wire.Denied
	})
	if i < 0 {
		return fmt.Errorf("reply %q answers nothing that was sent", r.Op)
	}
	c, sentAt := attempts[i].command, attempts[i].sentAt
	if r.Text != c.key {
		return errWrongKey
	}
	s.measure(e.now - sentAt)
	if r.Op == wire.Extended {
		// The reply may belong to any unanswered extension, so it proves only the earliest and the shortest.
		lease := c.lease
		for _, other := range attempts {
			if other.command.op == opExtend {
				lease = min(lease, other.command.lease)
			}
		}
		e.prolong(c.ticket, sentAt+certain(seconds(lease)))
	}
	if len(attempts) == 1 {
		delete(s.commands, r.ID)
	} else {
		s.commands[r.ID] = slices.Delete(attempts, i, i+1)
	}
	if r.Op == wire.Denied {
		e.finish(c, false, deniedError(nil, c.key))
	} else {
		e.finish(c, r.Op != wire.NotHeld, nil)
	}
	return nil
}

func (e *engine) finish(c *command, held bool, err *Error) {
	if c.finished {
		return
	}
	c.finished = true
	e.noteOutage(err)
	e.timers.stop(&c.timer)
	if c.element != nil {
		e.commands.Remove(c.element)
	}
	if err != nil && c.op != opExtend && !c.optional {
		e.report.log(c.values, slog.LevelWarn, "a key may stay held until its lease expires", "key", c.key, "reason", err.message)
		// During a drain, a caller that waits for its release gets the error itself, and can try again.
		if e.closing || !e.draining || c.ticket == nil || c.ticket.over {
			e.unconfirmedEnds++
		}
	}
	for _, callback := range c.callbacks {
		callback(held, err)
	}
	c.callbacks = nil
}

// outcome names a command's result for an event.
func outcome(success string, held bool, err *Error) string {
	switch {
	case held:
		return success
	case err == nil:
		return "not_held"
	case err.Kind == ErrDenied:
		return "denied"
	}
	return "unanswered"
}
