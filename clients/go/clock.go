package ticketing

import (
	"container/heap"
	"math"
	"time"
)

// An instant is a reading of the elapsed clock. Every deadline and lease in this package uses that clock.
type instant = time.Duration

const never instant = math.MaxInt64

// A timer runs a function inside the engine. The zero value is a stopped timer.
//
// The runtime's timers are not used for this because they stand still while the machine is suspended, and
// because a caller that wakes from a freeze must see every overdue timer's effect before it acts.
type timer struct {
	at       instant
	run      func()
	position int // in the heap, plus one
}

func (t *timer) running() bool { return t.position != 0 }

type timers []*timer

func (h *timers) set(t *timer, at instant) {
	t.at = at
	if t.running() {
		heap.Fix(h, t.position-1)
	} else {
		heap.Push(h, t)
	}
}

func (h *timers) stop(t *timer) {
	if t.running() {
		heap.Remove(h, t.position-1)
	}
}

func (h *timers) next() instant {
	if len(*h) == 0 {
		return never
	}
	return (*h)[0].at
}

func (h *timers) runDue(now instant) {
	for h.next() <= now {
		heap.Pop(h).(*timer).run()
	}
}

func (h *timers) Len() int           { return len(*h) }
func (h *timers) Less(i, j int) bool { return (*h)[i].at < (*h)[j].at }

func (h *timers) Swap(i, j int) {
	s := *h
	s[i], s[j] = s[j], s[i]
	s[i].position, s[j].position = i+1, j+1
}

func (h *timers) Push(t any) {
	*h = append(*h, t.(*timer))
	t.(*timer).position = len(*h)
}

func (h *timers) Pop() any {
	last := len(*h) - 1
	t := (*h)[last]
	(*h)[last], t.position = nil, 0
	*h = (*h)[:last]
	return t
}
