package ticketing

import (
	"errors"
	"flag"
	"fmt"
	"slices"
	"testing"
	"time"
)

var seeds = flag.Uint64("seeds", 60, "the number of random schedules to simulate")

// The invariants are:
//
//  1. While a ticket's context is live, the leader counts its token as the holder.
//  2. Once the faults are over, every call ends, and releasing every ticket frees every key.
//  3. The engine then remembers nothing of them.
func TestRandomFaultsBreakNoInvariant(t *testing.T) {
	granted := 0
	for seed := range *seeds {
		t.Run(fmt.Sprint(seed), func(t *testing.T) { granted += simulate(newModel(t, seed)) })
	}
	if granted < int(*seeds)*10 {
		t.Errorf("only %d grants in %d schedules", granted, *seeds)
	}
}

func simulate(m *model) (granted int) {
	var calls []*acquire
	var tickets []*Ticket
	collect := func() {
		calls = slices.DeleteFunc(calls, func(a *acquire) bool {
			if a.value != nil {
				tickets, granted = append(tickets, a.value), granted+1
			}
			return isClosed(a.done)
		})
		for _, t := range tickets {
			if g := m.grants[t.Key()]; t.context.Context.Err() == nil && (g == nil || g.token != t.token) {
				m.Fatalf("token %d believes that it holds %s, but the leader has %+v", t.token, t.Key(), g)
			}
		}
	}
	pick := m.random.IntN
	for range 3000 {
		if m.step(); m.now < m.frozen {
			continue
		}
		collect()
		switch e, choice := m.engine(), pick(200); {
		case choice < 8:
			// A grant that leaks with the long lease is still there at the end.
			lease := []time.Duration{time.Second, 5 * time.Second, 250 * time.Second}[pick(3)]
			wait := []time.Duration{0, 2 * time.Second, never}[pick(3)]
			calls = append(calls, m.lock(fmt.Sprint("key", pick(4)), Lease(lease), MaxWait(wait), AutoExtend(pick(4) > 0)))
		case choice < 11 && len(calls) > 0:
			e.abandon(calls[pick(len(calls))], nil)
		case choice < 23 && len(tickets) > 0:
			e.release(tickets[len(tickets)-1-pick(min(len(tickets), 5))], pick(2) == 0)
		case choice < 25 && len(tickets) > 0:
			e.extend(tickets[len(tickets)-1], uint16(1+pick(20)))
		case choice == 25:
			m.fault()
		}
	}
	m.run(max(m.frozen-m.now, 0) + modelStep)
	for end := m.now + 60*time.Second; m.now < end; m.step() {
		collect()
		for _, t := range tickets {
			m.engine().release(t, true)
		}
		tickets = slices.DeleteFunc(tickets, func(t *Ticket) bool { return t.over || t.lost != nil })
	}
	e := m.engine()
	if len(m.grants) > e.unconfirmedEnds || len(calls) > 0 && e.unconfirmedEnds == 0 {
		m.Fatalf("%d calls still wait, and %d keys are still held", len(calls), len(m.grants))
	}
	for _, a := range calls {
		e.abandon(a, nil)
	}
	m.run(time.Second)
	left := e.calls + e.unsent.Len() + e.commands.Len() + len(e.tickets) + len(e.unconfirmed)
	for _, s := range e.sessions {
		left += len(s.acquires) + len(s.commands)
	}
	if left > 0 || len(e.sessions) != len(modelNodes) {
		m.Fatalf("the engine keeps %d entries and %d sessions", left, len(e.sessions))
	}
	return granted
}

func (m *model) held(key string, options ...Option) *Ticket {
	a := m.lock(key, options...)
	if m.run(time.Second); a.value == nil {
		m.Fatalf("%s was not granted: %v", key, a.err)
	}
	return a.value
}

func TestAReleaseWhoseReplyIsLostIsNoLoss(t *testing.T) {
	m := newModel(t, 0)
	ticket := m.held("key")
	released := m.engine().release(ticket, true)
	delete(m.grants, "key")
	m.pipes[0].closed = true
	if m.run(time.Second); !isClosed(released.done) || released.err != nil {
		t.Errorf("got %v, want success", released.err)
	}
}

func TestAFreezeBeyondTheLeaseIsALossBeforeAnythingElseRuns(t *testing.T) {
	m := newModel(t, 0)
	ticket := m.held("key", Lease(5*time.Second))
	m.now += 6 * time.Second
	if err := m.engine().release(ticket, true).err; !errors.Is(err, ErrLeaseLost) {
		t.Errorf("got %v, want a lost lease", err)
	}
}

func TestTombstonesAreBounded(t *testing.T) {
	var graves tombstones
	for id := range uint64(3 * callsMax) {
		graves.add(id, 0)
	}
	if size := len(graves.recent) + len(graves.older); size > 2*callsMax || !graves.take(2*callsMax) || graves.take(0) {
		t.Errorf("%d tombstones are kept, or the wrong ones", size)
	}
}

func TestLeaseArithmetic(t *testing.T) {
	const ms = time.Millisecond
	if got := grantEnd(0, 9000*ms, 5000*ms, 10_000*ms); got != 14_970*ms {
		t.Errorf("counted from sending: got %v", got)
	}
	if got := grantEnd(0, 5000*ms, 5015*ms, 10_000*ms); got != 14_980*ms {
		t.Errorf("counted from reading: got %v", got)
	}
	if !possibleWait(0, 1000*ms, 1005*ms) || possibleWait(0, 1000*ms, 1006*ms) {
		t.Error("the longest possible wait after 1 s is not 1005 ms")
	}
}
