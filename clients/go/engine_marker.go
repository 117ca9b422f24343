package ticketing

import (
	"context"
	"log/slog"
	"time"

	"ticketing/internal/wire"
)

// A marker is the lock that tells other hosts that a run of Once is taken. It is no ticket: nothing waits for it, and
// it causes no event.
//
// Invariant: a call gets its marker only in the first half of its hold, and nothing releases it before the hold ends,
// unless a pause has kept that call from running its job.

const (
	markersMax    = 100_000     // that await their release; further ones expire
	warnedJobsMax = 1000        // further jobs get no warning about their hold
	sameRunTime   = time.Second // after a marker's grant, in which a call is not yet the schedule's next run
)

type marker struct {
	key   string
	token uint64
}

type markers struct {
	pending   map[marker]*timer  // the timer of each release
	grantedAt map[string]instant // of the latest pending marker of each key
	warned    map[string]bool    // by job
}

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
	if len(e.markers.pending) >= markersMax {
		return
	}
	e.markers.grantedAt[key] = e.now
	m, domain, grantedAt := marker{key, token}, e.domain, e.now
	e.markers.pending[m] = &timer{run: func() {
		if e.markers.grantedAt[key] == grantedAt {
			delete(e.markers.grantedAt, key)
		}
		if delete(e.markers.pending, m); !e.closing && e.domain == domain {
			c := &command{op: opRelease, id: token, key: key, optional: true}
			e.submit(c)
			e.markUnconfirmed(c, []string{key})
		}
	}}
	e.timers.set(e.markers.pending[m], end)
}

// freeMarker releases a marker before its hold ends, because its call will not run the job. A closing broker waits for
// this release. It calls ended when the release has been answered or has failed.
func (e *engine) freeMarker(values context.Context, m marker, ended func()) {
	if release := e.markers.pending[m]; release != nil {
		e.timers.stop(release)
		delete(e.markers.pending, m)
		delete(e.markers.grantedAt, m.key)
	}
	c := &command{op: opRelease, id: m.token, key: m.key, values: values}
	c.then(func(bool, *Error) { ended() })
	e.submit(c)
	e.markUnconfirmed(c, []string{m.key})
}

// warnOfSkip reports a skipped run that no other host makes either. The call began at start.
func (e *engine) warnOfSkip(values context.Context, job string, refused *request, start instant) {
	if !refused.isMarker() {
		e.report.log(values, slog.LevelWarn, "no host runs a job this time, because the previous run still holds its key; "+
			"if that run hangs, find it with `ticketing locks show` and stop it", "key", job)
		return
	}
	grantedAt, own := e.markers.grantedAt[refused.frame.Keys[0]]
	if own && start-grantedAt >= sameRunTime && !e.markers.warned[job] && len(e.markers.warned) < warnedJobsMax {
		e.markers.warned[job] = true
		e.report.log(values, slog.LevelWarn, "skipped a job, because this broker still holds the marker of its earlier "+
			"call; make the hold shorter than the schedule's interval", "key", job)
	}
}

// dropMarkerReleases keeps a closing broker from waiting for them.
func (e *engine) dropMarkerReleases() {
	for _, c := range snapshot[*command](&e.commands) {
		if c.optional {
			e.finish(c, false, nil)
		}
	}
}
