package ticketing

import (
	"strings"
	"testing"
	"time"
)

func TestAJumpOfTheWallClockLosesATicketOnlyIfTheLeaderSaysSo(t *testing.T) {
	for _, autoExtend := range []bool{true, false} {
		for _, slept := range []bool{true, false} {
			m := newModel(t, 0)
			ticket := m.held("key", Lease(time.Minute), AutoExtend(autoExtend))
			noteDate := func(ahead time.Duration) {
				m.engine().noteDate(time.Unix(1_700_000_000, 0).Add(m.now + ahead))
				m.run(500 * time.Millisecond)
			}
			for _, ahead := range []time.Duration{0, 0, -time.Hour, -time.Hour + sleepMin} {
				noteDate(ahead)
			}
			if m.frames['X']+m.frames['I'] > 0 {
				t.Fatal("asked although the wall clock has not jumped ahead")
			}
			if m.grants["key"].end = m.now + 10*time.Second; slept {
				delete(m.grants, "key")
			}
			if noteDate(time.Hour); (m.frames['X'] > 0) != autoExtend || (ticket.lost != nil) != slept {
				t.Errorf("slept: %v, but got %v after %d extensions", slept, ticket.lost, m.frames['X'])
			}
			if !slept && ticket.leaseEnd() > m.grants["key"].end {
				t.Errorf("AutoExtend(%v): the ticket outlasts its grant", autoExtend)
			}
		}
	}
}

func TestALeaseThatRanOutNamesTheOptionThatLetIt(t *testing.T) {
	for want, option := range map[string]Option{
		"it ran out after 3 s, because AutoExtend is off":  AutoExtend(false),
		"stopped extending it at your AutoExtendFor limit": AutoExtendFor(4 * time.Second),
	} {
		m := newModel(t, 0)
		ticket := m.held("key", Lease(3*time.Second), option)
		if m.run(10 * time.Second); ticket.lost == nil || !strings.Contains(ticket.lost.message, want) {
			t.Errorf("got %v, want %q", ticket.lost, want)
		}
	}
}
