package ticketing

import (
	"bytes"
	"errors"
	"fmt"
	"testing"
	"time"
)

// newRush returns a connected model with no random delays, and the ticket of "key".
func newRush(t *testing.T) (*model, *Ticket) {
	m := newModel(t, 2)
	m.prompt = true
	return m, m.held("key", Lease(time.Minute))
}

func TestATimeoutCostsNoCancelAndSharesItsInspection(t *testing.T) {
	for _, byContext := range []bool{false, true} {
		m, _ := newRush(t)
		var calls []*acquire
		for range 100 {
			calls = append(calls, m.lockWithin("key", 700*time.Millisecond, byContext))
		}
		m.run(2 * time.Second)
		for i, a := range calls {
			if a.err.Kind != ErrTimeout || a.err.Unavailable || (a.frame.WaitMS == 630) != byContext {
				t.Fatalf("a wait of %d ms ended with %#v", a.frame.WaitMS, a.err)
			}
			if m.engine().explain("key", a.began); i%5 == 0 {
				m.step()
			}
		}
		if m.frames['C'] > 0 || m.frames['I'] != 1 {
			t.Errorf("%d cancels and %d inspections", m.frames['C'], m.frames['I'])
		}
	}
}

func TestACallerThatLeavesAfterItsWaitCancelsOnlyIfNoReplyComes(t *testing.T) {
	for next, cancels := range map[string]int{"reply": 0, "drain": 1, "reset": 1, "silence": 1} {
		m, _ := newRush(t)
		a := m.lockWithin("key", time.Second, true)
		m.run(900 * time.Millisecond)
		m.engine().interrupt(a, false)
		switch next {
		case "drain":
			m.engine().beginDraining()
		case "reset":
			m.pipes[0].closed = true
		case "silence":
			m.queue = nil
		}
		if m.run(time.Second); m.frames['C'] != cancels {
			t.Errorf("%s: %d cancels", next, m.frames['C'])
		}
	}
}

func TestABurstKeepsItsOrderAndDelaysNoRelease(t *testing.T) {
	for _, changeLeader := range []bool{false, true} {
		m, ticket := newRush(t)
		var calls []*acquire
		for i := range 2000 {
			calls = append(calls, m.lock(fmt.Sprint("seat", i)))
		}
		m.engine().release(noCall, ticket, true)
		output := m.engine().current.output
		if written := bytes.Count(output, []byte("\rw255000")); written != windowCalls || !bytes.HasSuffix(output, []byte("key\n")) {
			t.Fatalf("%d acquires precede the release", written)
		}
		if changeLeader {
			m.elect(modelNodes[1])
		}
		m.run(time.Second)
		for i, a := range calls {
			if a.value == nil || !changeLeader && a.value.token != uint64(i+2) {
				t.Fatalf("call %d got %+v and %v", i, a.value, a.err)
			}
		}
	}
}

func TestRepeatedRequestsWithAContextsDeadlinePassTheWindow(t *testing.T) {
	m, _ := newRush(t)
	for range 2000 {
		m.lockWithin("key", 5*time.Second, true)
	}
	m.run(time.Second)
	m.elect(modelNodes[1])
	for range 25 {
		before := m.frames['W']
		if m.step(); m.frames['W']-before > windowCalls {
			t.Fatalf("%d requests were written at once", m.frames['W']-before)
		}
	}
	if len(m.queue) != 2000 {
		t.Errorf("%d requests have reached the new leader", len(m.queue))
	}
}

// burst asks for so many free keys.
func (m *model) burst(count int, wait time.Duration, byContext bool) (calls []*acquire) {
	for range count {
		calls = append(calls, m.lockWithin(fmt.Sprint("seat", m.random.Uint64()), wait, byContext))
	}
	return calls
}

func (m *model) wantGrants(calls ...*acquire) {
	m.Helper()
	for i, a := range calls {
		if a.value == nil {
			m.Fatalf("call %d got %v", i, a.err)
		}
	}
}

func (m *model) wantTimeout(a *acquire, unavailable bool) {
	m.Helper()
	if a.err == nil || a.err.Kind != ErrTimeout || a.err.Unavailable != unavailable {
		m.Fatalf("a wait of %v (by context: %v) got %#v", a.wait, a.byContext, a.err)
	}
}

func TestABurstAndTheCallsBesideItOutlastTheirWaits(t *testing.T) {
	m, _ := newRush(t)
	m.delay = 400 * time.Millisecond
	calls := m.burst(8000, 100*time.Millisecond, false)
	m.run(2500 * time.Millisecond)
	calls = append(calls, m.lock("try", MaxWait(0)), m.lock("hasty", MaxWait(time.Millisecond)))
	held, hard := m.lock("key", MaxWait(time.Millisecond)), m.lockWithin("hard", modelStep, true)
	m.step()
	m.wantTimeout(hard, false)
	m.run(3 * time.Second)
	m.wantGrants(calls...)
	m.wantTimeout(held, false)
}

func TestOnlyLastingSaturationRefusesCalls(t *testing.T) {
	m, _ := newRush(t)
	m.delay = 400 * time.Millisecond
	began := m.now
	for m.burst(70, time.Second, false)[0].err == nil && m.now < began+10*time.Second {
		m.step()
	}
	limited, patient := m.lock("a", MaxWait(time.Second)), []*acquire{m.lock("b"), m.lock("c", MaxWait(time.Minute))}
	if err := limited.err; m.now < began+3*time.Second || err == nil || err.Kind != ErrBusy || err.Unavailable {
		t.Fatalf("after %v, a call got %v", m.now-began, err)
	}
	m.run(6 * time.Second)
	m.wantGrants(patient...)
	m.held("a", MaxWait(time.Millisecond))
}

func TestADistantClientHasALargerWindowAndPlainTimeouts(t *testing.T) {
	m := newModel(t, 2)
	m.prompt, m.delay = true, 700*time.Millisecond
	m.held("key")
	free := m.burst(3000, time.Second, true)
	waits := []*acquire{
		m.lockWithin("key", time.Second, false), m.lockWithin("key", 2*time.Second, true), m.lockWithin("key", modelStep, true),
	}
	m.run(2 * time.Second)
	m.wantGrants(free...)
	for _, a := range waits {
		m.wantTimeout(a, false)
	}
}

func TestAnOverdueReplyIsAwaitedWhileTheLeaderServes(t *testing.T) {
	for _, answers := range []bool{true, false} {
		m, ticket := newRush(t)
		a, s := m.lock("free", MaxWait(modelStep)), m.engine().current
		request := s.output
		s.output = nil
		for range 10 {
			m.engine().extend(noCall, ticket, 60)
			m.run(200 * time.Millisecond)
		}
		if answers {
			s.output = append(s.output, request...)
		}
		if m.run(checkTimeout); answers {
			m.wantGrants(a)
		} else {
			m.wantTimeout(a, true)
		}
	}
}

func TestAWaitThatEndsBetweenLeadersIsAnOutageOnlyIfNoneFollows(t *testing.T) {
	for _, next := range []string{modelNodes[0], modelNodes[1], ""} {
		for _, byContext := range []bool{false, true} {
			m, _ := newRush(t)
			a := m.lockWithin("key", time.Second, byContext)
			m.run(800 * time.Millisecond)
			m.leader = ""
			if m.run(240 * time.Millisecond); next != "" {
				m.elect(next)
			}
			m.run(checkTimeout)
			m.wantTimeout(a, next == "")
		}
	}
}

func TestARefusalFromALongQueueIsBusyAndATimeout(t *testing.T) {
	m, _ := newRush(t)
	a := m.lock("key", MaxWait(time.Minute))
	m.pipes[0].reply('F', a.frame.Owner, "key")
	m.run(time.Second)
	if a.err.Kind != ErrTimeout || !errors.Is(a.err, ErrBusy) || a.err.Unavailable || errors.Is(a.busy(), ErrTimeout) {
		t.Errorf("got %#v", a.err)
	}
}

func TestAnExplanationIsRecentAndNeverOlderThanItsCall(t *testing.T) {
	m, _ := newRush(t)
	began := m.now - time.Second
	first := m.engine().explain("key", began)
	if m.engine().explain("key", began) != first || m.engine().explain("key", m.now) == first {
		t.Error("the wrong calls share an inspection")
	}
	for i := range 2 * explanationsMax {
		m.engine().explain(fmt.Sprint(i), began)
	}
	if m.run(explanationAge); m.frames['I'] != explanationsMax || len(m.engine().explanations) > 0 {
		t.Errorf("%d inspections were sent, and %d are kept", m.frames['I'], len(m.engine().explanations))
	}
}

func TestEveryCallOfABurstEndsInAnOutage(t *testing.T) {
	m, _ := newRush(t)
	m.pipes[0].dead = true
	calls := append(m.burst(1100, 200*time.Millisecond, false), m.burst(100, 600*time.Millisecond, true)...)
	m.run(800 * time.Millisecond)
	for _, a := range calls {
		m.wantTimeout(a, true)
	}
}

func TestAShortFirstWaitReportsNoOutage(t *testing.T) {
	m := newModel(t, 2)
	soft, hard := m.lockWithin("a", time.Millisecond, false), m.lockWithin("b", time.Millisecond, true)
	if m.run(time.Second); soft.value == nil || hard.err.Kind != ErrTimeout || hard.err.Unavailable {
		t.Errorf("MaxWait got %v, and a context got %#v", soft.err, hard.err)
	}
}

func TestASlowCancelDoesNotCloseASessionThatServes(t *testing.T) {
	m, ticket := newRush(t)
	a, s := m.lock("key"), m.engine().current
	m.run(time.Second)
	m.engine().interrupt(a, false)
	s.output = nil
	for range 20 {
		m.engine().extend(noCall, ticket, 60)
		m.run(200 * time.Millisecond)
	}
	if s.ended || !s.healthy() {
		t.Error("the engine gave the session up")
	}
}

func TestACallThatWaitsForAReleaseIsNotPassed(t *testing.T) {
	for _, others := range []int{0, 2 * windowCalls} {
		m, ticket := newRush(t)
		e := m.engine()
		e.release(noCall, ticket, false)
		try := m.lock("key", MaxWait(0))
		m.burst(others, time.Minute, false)
		later := m.lock("key")
		if m.run(time.Second); try.value == nil || later.value != nil {
			t.Errorf("with %d other calls, the first call got %v", others, try.err)
		}
	}
}

func TestTheLimitOnWaitingCountsEachKeyOfLimitedCalls(t *testing.T) {
	m, _ := newRush(t)
	set := func(keys ...string) *acquire {
		r, _ := m.broker.newRequest(noCall, keys, []Option{MaxWaiting(1)})
		return m.engine().acquire(noCall, r)
	}
	m.lock("a")
	first, refused, beside := set("a", "b"), set("c", "b"), set("c")
	if first.err != nil || beside.err != nil || !errors.Is(refused.err, ErrBusy) || refused.everSent() {
		t.Fatalf("got %v, %v and %v", first.err, refused.err, beside.err)
	}
	m.wantTimeout(refused, false)
	m.engine().interrupt(first, false)
	if m.engine().interrupt(beside, false); len(m.engine().waiting.byKey) > 0 {
		t.Errorf("%v still count", m.engine().waiting.byKey)
	}
}

func TestARefusalIsMarkedFromAnyCallsOutageUntilTheLeaderSpeaks(t *testing.T) {
	m, _ := newRush(t)
	m.lock("key", MaxWaiting(1))
	m.step()
	m.delay = 2 * time.Second
	unlimited := m.lock("other", MaxWait(modelStep))
	m.wantTimeout(m.lock("key", MaxWaiting(1)), false)
	m.run(time.Second)
	m.wantTimeout(unlimited, true)
	m.wantTimeout(m.lock("key", MaxWaiting(1)), true)
	m.run(1500 * time.Millisecond)
	m.wantTimeout(m.lock("key", MaxWaiting(1)), false)
}
