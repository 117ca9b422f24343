package ticketing

import (
	"bytes"
	"fmt"
	"testing"
	"time"
)

// newRush returns a connected model with exact waits and no random delays, and the ticket of "key".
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
			if m.engine().explain("key"); i%5 == 0 {
				m.step()
			}
		}
		if m.frames['C'] > 0 || m.frames['I'] != explainPerKey {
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
		if written := bytes.Count(output, []byte("\rw255000")); written != probeEvery+sendWindow || !bytes.HasSuffix(output, []byte("key\n")) {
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
		if m.step(); m.frames['W']-before > probeEvery+sendWindow {
			t.Fatalf("%d requests were written at once", m.frames['W']-before)
		}
	}
	if len(m.queue) != 2000 {
		t.Errorf("%d requests have reached the new leader", len(m.queue))
	}
}

func TestOverloadRefusesOnlyImpatientCallsAndPasses(t *testing.T) {
	m, _ := newRush(t)
	for i := range 5000 {
		m.lock(fmt.Sprint("seat", i))
	}
	m.run(200 * time.Millisecond)
	hasty, patient := m.lockWithin("a", 200*time.Millisecond, false), m.lock("b")
	if hasty.err == nil || hasty.err.Kind != ErrBusy || hasty.err.Unavailable {
		t.Errorf("the short wait got %v", hasty.err)
	}
	m.run(time.Second)
	if m.held("a", MaxWait(time.Millisecond)); patient.value == nil {
		t.Errorf("the long wait got %v", patient.err)
	}
}

func TestEveryCallOfABurstEndsInAnOutage(t *testing.T) {
	m, _ := newRush(t)
	m.pipes[0].dead = true
	var calls []*acquire
	for i := range 1000 {
		calls = append(calls, m.lockWithin("key", 200*time.Millisecond, i%2 == 0))
	}
	m.run(800 * time.Millisecond)
	for i, a := range calls {
		if a.err == nil || a.err.Kind != ErrTimeout || !a.err.Unavailable {
			t.Fatalf("call %d got %#v", i, a.err)
		}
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
