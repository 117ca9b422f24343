package ticketing

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"
)

func (m *model) lockWithin(key string, wait time.Duration, byContext bool) *acquire {
	r, _ := m.broker.newRequest(context.Background(), []string{key}, []Option{MaxWait(wait)})
	r.byContext = byContext
	return m.engine().acquire(context.Background(), r)
}

func TestABoundedWaitEndsOnTimeAndTellsAHeldKeyFromAnOutage(t *testing.T) {
	const slack = 5 * modelStep
	for _, wait := range []time.Duration{400 * time.Millisecond, time.Second, 2500 * time.Millisecond, 256 * time.Second} {
		for _, byContext := range []bool{false, true} {
			for _, silent := range []bool{false, true} {
				t.Run(fmt.Sprint(wait, byContext, silent), func(t *testing.T) {
					m := newModel(t, 1)
					m.prompt = true
					m.held("key")
					a := m.lockWithin("key", wait, byContext)
					m.run(max(wait-600*time.Millisecond, 0))
					for _, p := range m.pipes {
						p.dead = silent
					}
					for !isClosed(a.done) {
						m.step()
					}
					var early time.Duration
					if byContext && !silent {
						early = grantMargin // The request leaves the queue in time for a grant to be used.
					}
					allowed := slack
					if silent && !byContext {
						allowed += checkTimeout
					}
					if late := m.now - a.deadline; late < -early || late > allowed || a.err.Kind != ErrTimeout || a.err.Unavailable != silent {
						t.Errorf("%v after the deadline: %#v", late, a.err)
					}
				})
			}
		}
	}
}

func TestAWaiterThatWakesAfterItsDeadlineReportsNoOutage(t *testing.T) {
	m := newModel(t, 1)
	m.held("key", Lease(time.Minute))
	a := m.lockWithin("key", 100*time.Millisecond, false)
	m.pipes[0].toNode, m.pipes[0].session.output = append(m.pipes[0].toNode, m.pipes[0].session.output...), nil
	m.frozen = m.now + 6*time.Second
	if m.run(7 * time.Second); !errors.Is(a.err, ErrTimeout) || a.err.Unavailable {
		t.Errorf("got %#v", a.err)
	}
}

func TestAGrantAfterTheContextsDeadlineIsGivenBack(t *testing.T) {
	m := newModel(t, 1)
	m.run(time.Second)
	a := m.lockWithin("key", time.Millisecond, true)
	if m.run(time.Second); a.value != nil || len(m.grants) > 0 || m.engine().calls > 0 {
		t.Errorf("got %v, and the leader has %d grants", a.err, len(m.grants))
	}
}
