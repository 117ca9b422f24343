package ticketing

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"ticketing/internal/wire"
)

var seeds = flag.Uint64("seeds", 60, "the number of random schedules to simulate")

// The invariants are:
//
//  1. While a ticket's context is live, the leader counts its token as the holder.
//  2. Once the faults are over, every call ends, and releasing every ticket frees every key.
//  3. The engine then remembers nothing of them.
//  4. A bounded wait ends within 1.2 s of its deadline, unless the process was frozen.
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
			if !isClosed(a.done) && !a.try() && m.now-1200*time.Millisecond > max(a.deadline, m.frozen) {
				m.Fatalf("a wait of %v has lasted %v", a.wait, m.now-a.began)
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
			wait := []time.Duration{0, 100 * time.Millisecond, 2 * time.Second, never}[pick(4)]
			options := []Option{Lease(lease), MaxWait(wait), AutoExtend(pick(4) > 0)}
			if choice < 2 {
				options = append(options, MaxWaiting(1+choice))
			}
			calls = append(calls, m.lock(fmt.Sprint("key", pick(4)), options...))
		case choice == 8:
			calls = append(calls, m.lockWithin(fmt.Sprint("key", pick(4)), time.Duration(1+pick(100))*modelStep, true))
		case choice < 12 && len(calls) > 0:
			e.interrupt(calls[pick(len(calls))], pick(2) == 0)
		case choice < 23 && len(tickets) > 0:
			e.release(noCall, tickets[len(tickets)-1-pick(min(len(tickets), 5))], pick(2) == 0)
		case choice < 25 && len(tickets) > 0:
			e.extend(noCall, tickets[len(tickets)-1], uint16(1+pick(20)))
		case choice == 25:
			m.fault()
		}
	}
	m.run(max(m.frozen-m.now, 0) + modelStep)
	for end := m.now + 60*time.Second; m.now < end; m.step() {
		collect()
		for _, t := range tickets {
			m.engine().release(noCall, t, true)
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
	left := e.calls + e.unsent.Len() + e.commands.Len() + e.inspections.Len() + len(e.tickets) + len(e.held) + len(e.unconfirmed)
	left += len(e.waiting.byKey)
	for _, s := range e.sessions {
		left += len(s.acquires) + len(s.commands) + len(s.postponed) + len(s.inspections)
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
	released := m.engine().release(noCall, ticket, true)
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
	if err := m.engine().release(noCall, ticket, true).err; !errors.Is(err, ErrLeaseLost) {
		t.Errorf("got %v, want a lost lease", err)
	}
}

func TestATicketIsNotHeldWhileItsReleaseIsUnanswered(t *testing.T) {
	m := newModel(t, 0)
	ticket := m.held("key")
	if m.engine().release(noCall, ticket, true); ticket.held() {
		t.Error("the ticket is held")
	}
}

func TestADrainDoesNotWaitForATicketWhoseReleaseFailed(t *testing.T) {
	m := newModel(t, 1)
	ticket := m.held("key")
	m.elect("unreachable:1")
	released := m.engine().release(noCall, ticket, true)
	m.run(commandTimeout + time.Second)
	if m.engine().beginDraining(); released.err == nil || len(m.engine().held) > 0 {
		t.Errorf("the release got %v, and %d tickets count as held", released.err, len(m.engine().held))
	}
}

func TestAProcessThatRunsInShortSlicesKeepsItsLease(t *testing.T) {
	m := newModel(t, 0)
	ticket := m.held("key")
	for range 30 {
		m.frozen = m.now + 4500*time.Millisecond
		m.run(4500*time.Millisecond + modelStep)
	}
	if !ticket.held() {
		t.Error(ticket.lost)
	}
}

func TestAnExtensionUsesTheOnlySessionToTheLeaderAlthoughItIsReplaced(t *testing.T) {
	m := newModel(t, 0)
	ticket, e := m.held("key"), m.engine()
	old := e.current
	e.doubtNode(old.Node)
	// A load balancer sends the replacement to a follower. A waiter keeps the old session open.
	old.acquires[0] = &acquire{}
	banner := wire.Banner{Node: modelNodes[1], Domain: old.Domain}
	e.opened(old.slot, greeting{Banner: banner, leader: m.leader}, &pipe{})
	if e.extend(noCall, ticket, 30); len(old.commands) != 1 {
		t.Error("the extension waits")
	}
}

func TestAnExtensionGoesToANewLeaderAtOnceAlthoughItsSessionIsInDoubt(t *testing.T) {
	m := newModel(t, 0)
	ticket, e := m.held("key"), m.engine()
	e.extend(noCall, ticket, 30)
	next := m.pipes[1].session
	e.doubtNode(next.Node)
	if e.received(m.pipes[2].session, []byte("L"+next.Node+"\n")); len(next.commands) != 1 {
		t.Error("the extension waits")
	}
}

func TestAStandaloneNodeThatHasNoDomainYetIsDialledAgain(t *testing.T) {
	m := newModel(t, 0)
	sl := m.dials[0]
	banner := wire.Banner{Node: sl.address, Domain: wire.Domain{Standalone: true}}
	if s := m.engine().opened(sl, greeting{Banner: banner, leader: sl.address}, &pipe{}); !s.ended || !sl.retry.running() {
		t.Error("the broker keeps a session that will never name its domain")
	}
}

func TestATryAcquireWaitsForTheCancelOfAnUnansweredOne(t *testing.T) {
	m := newModel(t, 0)
	m.run(time.Second)
	m.engine().interrupt(m.lock("key", MaxWait(0)), true)
	second := m.lock("key", MaxWait(0))
	if second.session != nil {
		t.Error("the second request was sent before the cancel was confirmed")
	}
	if m.run(time.Second); second.value == nil {
		t.Error(second.err)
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

func TestALastSaveThatOutrunsTheDrainIsNotCutShort(t *testing.T) {
	m := newModel(t, 0)
	m.held("key")
	order, e := m.lock("key"), m.engine()
	e.firstAfterStop = e.callsBegun + 1
	save := m.lock("key")
	if e.beginDraining(); !order.err.cutShort || save.err.cutShort {
		t.Errorf("got %#v and %#v", order.err, save.err)
	}
}

func TestAutomaticExtensionStopsAtItsLimit(t *testing.T) {
	m := newModel(t, 0)
	limited := m.held("limited", Lease(3*time.Second), AutoExtendFor(10*time.Second))
	unlimited := m.held("unlimited", Lease(3*time.Second), AutoExtendFor(time.Second), AutoExtend(true))
	if m.run(limited.since + 11*time.Second - m.now); !limited.held() {
		t.Fatal("the lease ended before its limit:", limited.lost)
	}
	m.run(2*time.Second + 10*modelStep)
	if limited.held() || !strings.Contains(limited.lost.message, "AutoExtendFor") || m.grants["limited"] != nil {
		t.Errorf("a lease after the limit, the loss is %v and the leader has %v", limited.lost, m.grants["limited"])
	}
	if !unlimited.held() {
		t.Error(unlimited.lost)
	}
}

func TestOnlyADeadlineEndsTheWaitForAProofWithSuccess(t *testing.T) {
	var b Broker
	e := &b.engine
	e.dial = func(*slot) {}
	e.start(elapsed(), target{addresses: modelNodes[:1]})
	banner := wire.Banner{Node: modelNodes[0], Domain: wire.Domain{Name: "1.a"}}
	e.opened(e.slots[0], greeting{Banner: banner, leader: banner.Node, frozenAt: e.now}, &pipe{})
	e.doubtFrozenHandshakes(e.now)

	cancelled, cancel := context.WithCancel(context.Background())
	cancel()
	if err := b.WaitReady(cancelled); !errors.Is(err, context.Canceled) {
		t.Errorf("got %v, want the cancellation", err)
	}
	expired, cancel := context.WithTimeout(context.Background(), 0)
	defer cancel()
	if err := b.WaitReady(expired); err != nil {
		t.Errorf("got %v, want success", err)
	}
}

func TestRedialsOfARestartedLeaderResetTheBackoff(t *testing.T) {
	dials := 0
	e := engine{random: func() uint64 { return 0 }, dial: func(*slot) { dials++ }}
	e.start(time.Hour, target{addresses: []string{"alias:1"}})
	e.leader, e.domain = modelNodes[0], wire.Domain{Name: "1.0"}
	sl, before := e.slots[0], dials
	sl.backoff = backoffMax
	for range fastHunts {
		e.opened(sl, greeting{Node: e.leader}, &pipe{})
		e.hunt()
	}
	if dials-before != fastHunts || sl.backoff != 0 {
		t.Errorf("got %d redials and a back-off of %v, want %d and none", dials-before, sl.backoff, fastHunts)
	}
}
