package ticketing

// waitingCalls counts the open calls that have the option MaxWaiting.
type waitingCalls struct {
	byKey map[string]int // An idle key has no entry.
	// outage says that some call has failed as unavailable, and that the leader has not spoken since.
	outage bool
}

// noteOutage must see every error before its caller does, except for the refusals of this file.
func (e *engine) noteOutage(err *Error) {
	if err != nil && err.Unavailable {
		e.waiting.outage = true
	}
}

// countWaiting counts a new call on each of its keys, or returns its refusal.
func (e *engine) countWaiting(a *acquire) *Error {
	if a.maxWaiting == nil {
		return nil
	}
	for _, key := range a.frame.Keys {
		if e.waiting.byKey[key] >= *a.maxWaiting {
			return e.tooManyWaiting(a, key)
		}
	}
	for _, key := range a.frame.Keys {
		e.waiting.byKey[key]++
	}
	a.counted = true
	return nil
}

func (e *engine) uncountWaiting(a *acquire) {
	if !a.counted {
		return
	}
	a.counted = false
	for _, key := range a.frame.Keys {
		if e.waiting.byKey[key]--; e.waiting.byKey[key] == 0 {
			delete(e.waiting.byKey, key)
		}
	}
}

// tooManyWaiting reports an outage if a try-acquire would, or if another call just has.
func (e *engine) tooManyWaiting(a *acquire, key string) *Error {
	advice := "try again later, or raise the limit"
	unavailable := e.waiting.outage || e.current == nil && !e.windowOpen()
	if unavailable {
		advice = e.whyNoLeader()
	}
	err := newError(ErrTimeout, "cannot lock %s: the limit MaxWaiting(%d) is reached, because that many calls of this "+
		"broker already wait for %q; %s", quoted(a.frame.Keys), *a.maxWaiting, key, advice)
	err.Unavailable, err.queueFull, a.overLimit = unavailable, true, true
	return err
}
