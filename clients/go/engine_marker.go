package ticketing

import "ticketing/internal/wire"

// A marker is the lock that tells other hosts that a run of Once is taken. It is no ticket: nothing waits for it, and
// it causes no event or warning.
//
// Invariant: a call gets its marker only in the first half of its hold, and nothing releases it before the hold ends.

// markersMax bounds the markers that await their release. Further ones expire.
const markersMax = 100_000

func (r *request) isMarker() bool { return r.markerEnd != 0 }

// markerLease covers the rest of the hold, and one more second for the release to arrive.
func (e *engine) markerLease(a *acquire) uint16 {
	return min(wholeSeconds(max(a.markerEnd-e.now, 0))+1, wire.MaxLeaseSeconds)
}

func (a *acquire) lateMarker() *Error {
	return outage(ErrTimeout, "the job did not run: %q was granted after half of the hold, when another host may have "+
		"finished this run; check `ticketing status`, or use a longer hold", a.key())
}

// keepMarker releases a marker when its hold ends, so that the cluster counts no expiry.
func (e *engine) keepMarker(key string, token uint64, end instant) {
	if e.markers >= markersMax {
		return
	}
	e.markers++
	domain := e.domain
	e.timers.set(&timer{run: func() {
		if e.markers--; !e.closing && e.domain == domain {
			c := &command{op: opRelease, id: token, key: key, optional: true}
			e.submit(c)
			e.markUnconfirmed(c, []string{key})
		}
	}}, end)
}

// dropMarkerReleases keeps a closing broker from waiting for them.
func (e *engine) dropMarkerReleases() {
	for _, c := range snapshot[*command](&e.commands) {
		if c.optional {
			e.finish(c, false, nil)
		}
	}
}
