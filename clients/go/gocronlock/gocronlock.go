// Package gocronlock lets several gocron schedulers share their jobs, so that each run happens once.
//
// A [Locker] gives each run to the scheduler that asks first. An [Elector] gives all runs to one scheduler.
//
// Schedulers' clocks differ, so a short job can be over before the slowest scheduler starts the same run. Both
// adapters therefore keep their lock for a minimum time from the start of a run. Choose that hold longer than the
// difference between the clocks, and for a Locker also shorter than the interval between runs. The schedulers
// must aim at the same times, as they do with gocron.CronJob.
//
// gocron does not tell an adapter when a run was due. A Locker therefore repeats a run that has waited in its
// scheduler for longer than the hold, as it can with gocron.LimitModeWait. Use an Elector with that mode.
package gocronlock

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"net/url"
	"sync"
	"time"

	"github.com/go-co-op/gocron/v2"

	"ticketing"
)

// MaxHold is the longest hold. A lease of 250 s covers it, even if the program crashes.
const MaxHold = 160 * time.Second

// ErrElsewhere means that another scheduler has the run or is the leader. Any other error from Lock or IsLeader
// may mean that no scheduler runs the job, so they log it with the broker's logger. An operator's pause is such an
// error: it is ticketing.ErrBusy, and has a ticketing.Pause.
var ErrElsewhere = errors.New("gocronlock: another scheduler runs the job")

// A run waits for its lock for as long as the hold, but within these limits. The lower one leaves time for a round
// trip. The upper one covers an election, and keeps a longer outage from blocking the scheduler.
const (
	patienceMin = time.Second
	patienceMax = 10 * time.Second
	retryPause  = 100 * time.Millisecond
)

type holder struct {
	broker *ticketing.Broker
	hold   time.Duration
}

func newHolder(broker *ticketing.Broker, hold time.Duration) (holder, error) {
	if hold <= 0 || hold > MaxHold {
		return holder{}, fmt.Errorf("gocronlock: invalid hold %v: it must be above 0 and at most %v", hold, MaxHold)
	}
	return holder{broker, hold}, nil
}

// try takes the lock for a run that began at the given time, and asks again while the cluster does not answer.
func (h holder) try(ctx context.Context, key string, began time.Time) (*ticketing.Ticket, error) {
	ctx, cancel := context.WithDeadline(ctx, began.Add(min(max(h.hold, patienceMin), patienceMax)))
	defer cancel()
	// The broker extends a lease when two thirds are left, and those must cover the hold.
	lease := ticketing.Lease(max(ticketing.DefaultLease, h.hold*3/2+time.Second))
	for {
		ticket, err := h.broker.TryLock(ctx, key, lease)
		switch {
		case errors.Is(err, context.Canceled):
			return nil, err // It wraps the context's cause, which may be another call's timeout.
		case errors.Is(err, ticketing.ErrUnavailable):
		case errors.Is(err, ticketing.ErrTimeout):
			return nil, fmt.Errorf("%w: %w", ErrElsewhere, err)
		case err == nil && time.Since(began) > max(h.hold, patienceMin):
			// The program was paused, and the deadline has not stopped the call.
			ticket.ReleaseNoWait()
			return nil, fmt.Errorf("gocronlock: skipping a run, because %q was granted after the hold of %v, "+
				"when another scheduler may have finished it: %w", key, h.hold, ticketing.ErrUnavailable)
		default:
			return ticket, err
		}
		if sleep(ctx, retryPause); ctx.Err() != nil {
			return nil, err
		}
	}
}

// warnOfSkip logs why a run is skipped, because gocron does not. Another scheduler's run and a shutdown need no warning.
func (h holder) warnOfSkip(ctx context.Context, key string, err error) {
	if failure, ok := err.(*ticketing.Error); ok && failure.Pause != nil {
		h.broker.Logger().WarnContext(ctx, "gocronlock: skipping a run, because an operator has paused its key; "+
			"the first run after the pause takes place as usual", "key", key, "reason", err)
	} else if err != nil && !errors.Is(err, ErrElsewhere) && !errors.Is(err, context.Canceled) {
		h.broker.Logger().WarnContext(ctx, "gocronlock: skipping a run, which no scheduler may make; check the cluster, "+
			"and start the job by hand if it cannot wait for its next run", "key", key, "reason", err)
	}
}

func sleep(ctx context.Context, d time.Duration) {
	select {
	case <-ctx.Done():
	case <-time.After(d):
	}
}

type releasable interface {
	Context() context.Context
	Release(context.Context) error
}

// release gives a ticket back once the hold has passed, and returns the channel for the result. If the broker
// closes first, the lease runs out instead.
func (h holder) release(ctx context.Context, ticket releasable, runStarted time.Time) <-chan error {
	result := make(chan error, 1)
	go func() {
		sleep(ticket.Context(), h.hold-time.Since(runStarted))
		ctx := context.WithoutCancel(ctx)
		err := ticket.Release(ctx)
		result <- err
		// Otherwise every scheduler would skip its runs for the rest of the lease, whose end also ends this loop.
		for errors.Is(err, ticketing.ErrUnavailable) {
			err = ticket.Release(ctx)
		}
	}()
	return result
}

// A Locker is a gocron.Locker. Pass it to gocron.WithDistributedLocker, and name each job with gocron.WithName.
// Without a name, gocron uses that of the task's function, so jobs that share a function would share a lock.
type Locker struct {
	holder
	prefix  string
	running sync.Map // of tickets, by job name
}

// NewLocker returns a Locker whose keys are the prefix followed by a job's name. It escapes the name like a
// part of a URL's path, and replaces one that is then too long by its hash.
func NewLocker(broker *ticketing.Broker, prefix string, hold time.Duration) (*Locker, error) {
	h, err := newHolder(broker, hold)
	if err != nil {
		return nil, err
	}
	if err := checkKey(broker, prefix+hashed("")); err != nil {
		return nil, fmt.Errorf("gocronlock: the prefix must be a valid key of at most 96 bytes: %w", err)
	}
	return &Locker{holder: h, prefix: prefix}, nil
}

// checkKey finds a bad key now, because gocron would skip every run in silence.
func checkKey(broker *ticketing.Broker, key string) error {
	ended, cancel := context.WithCancel(context.Background())
	cancel()
	if _, err := broker.Inspect(ended, key); errors.Is(err, ticketing.ErrInvalidInput) {
		return err
	}
	return nil
}

func hashed(job string) string { return fmt.Sprintf("%.16x", sha256.Sum256([]byte(job))) }

func (l *Locker) key(job string) string {
	if key := l.prefix + url.PathEscape(job); len(key) <= 128 {
		return key
	}
	return l.prefix + hashed(job)
}

// Lock takes the job's lock if it is free. While the cluster does not answer, as during an election, it asks again
// for as long as the hold, but for 1 s at least and 10 s at most. It then fails with ticketing.ErrUnavailable,
// because a later grant could repeat a run that another scheduler has finished.
func (l *Locker) Lock(ctx context.Context, job string) (gocron.Lock, error) {
	key := l.key(job)
	ticket, err := l.try(ctx, key, time.Now())
	if errors.Is(err, ErrElsewhere) {
		l.warnOfOverrun(ctx, key)
	}
	if err != nil {
		l.warnOfSkip(ctx, key, err)
		return nil, err
	}
	l.running.Store(job, ticket)
	return &run{l, job, ticket, time.Now()}, nil
}

// warnOfOverrun logs a holder that is older than the hold. It belongs to an earlier run, so no scheduler makes this one.
func (l *Locker) warnOfOverrun(ctx context.Context, key string) {
	ctx, cancel := context.WithTimeout(ctx, patienceMin)
	defer cancel()
	if state, err := l.broker.Inspect(ctx, key); err == nil && len(state.Holders) > 0 && state.Holders[0].Held > l.hold {
		l.broker.Logger().WarnContext(ctx, "gocronlock: skipping a run, because an earlier run still holds the key; "+
			"check whether that run hangs", "key", key, "holder", state.Holders[0].Name, "held", state.Holders[0].Held)
	}
}

// Ticket returns the ticket of a job that is running in this scheduler, and otherwise nil. gocron cannot stop a
// job that loses its lock, so a long job should watch the ticket's context and fence its writes.
func (l *Locker) Ticket(job string) *ticketing.Ticket {
	value, _ := l.running.Load(job)
	ticket, _ := value.(*ticketing.Ticket)
	return ticket
}

type run struct {
	locker  *Locker
	job     string
	ticket  *ticketing.Ticket
	started time.Time
}

func (r *run) Unlock(ctx context.Context) error {
	r.locker.running.CompareAndDelete(r.job, r.ticket)
	released := r.locker.release(ctx, r.ticket, r.started)
	if r.ticket.Held() && time.Since(r.started) < r.locker.hold {
		return nil // Waiting would occupy one of the scheduler's workers. The broker logs a failure.
	}
	return <-released
}

// An Elector is a gocron.Elector. Pass it to gocron.WithDistributedElector.
type Elector struct {
	holder
	key string

	mu      sync.Mutex
	ticket  *ticketing.Ticket
	lastRun time.Time
}

// NewElector returns an Elector. The first scheduler to reach a run takes the key, and leads until it resigns or
// loses its lease.
func NewElector(broker *ticketing.Broker, key string, hold time.Duration) (*Elector, error) {
	h, err := newHolder(broker, hold)
	if err = errors.Join(err, checkKey(broker, key)); err != nil {
		return nil, err
	}
	return &Elector{holder: h, key: key}, nil
}

// IsLeader returns nil if this scheduler holds the key or can take it now. It waits as [Locker.Lock] does.
func (e *Elector) IsLeader(ctx context.Context) (err error) {
	began := time.Now()
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.ticket != nil && !e.ticket.Held() {
		e.ticket.ReleaseNoWait() // It can only repeat the loss.
		e.ticket = nil
	}
	if e.ticket == nil {
		e.ticket, err = e.try(ctx, e.key, began)
	} else if e.ticket.Remaining() < e.hold {
		// Extensions are failing. If the lease ended within the hold, a slower scheduler could repeat this run.
		err = e.ticket.Extend(ctx, e.ticket.Lease())
	}
	if err == nil {
		e.lastRun = time.Now()
	}
	e.warnOfSkip(ctx, e.key, err)
	return err
}

// Ticket returns the leader's ticket, or nil if this scheduler has not been elected. See [Locker.Ticket].
func (e *Elector) Ticket() *ticketing.Ticket {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.ticket
}

// Resign waits until the hold of the last run has passed, and then releases the key, so that another scheduler can
// lead. Call it after the scheduler's Shutdown, and before the broker closes.
//
// If ctx ends during the wait, Resign returns its error, and the key is released later unless the broker closes
// first. A context that has already ended is ignored, because that is how a shutdown usually meets it.
func (e *Elector) Resign(ctx context.Context) error {
	interrupted := ctx.Done()
	if ctx.Err() != nil {
		interrupted = nil
	}
	e.mu.Lock()
	ticket, lastRun := e.ticket, e.lastRun
	e.ticket = nil
	e.mu.Unlock()
	if ticket == nil {
		return nil
	}
	released := e.release(ctx, ticket, lastRun)
	select {
	case <-ticket.Context().Done():
	case <-interrupted:
	}
	// The release ends the ticket's context, from which ctx may derive.
	if ticket.Held() {
		return fmt.Errorf("gocronlock: %q is still held, because the hold of the last run has not passed; "+
			"keep the broker open, or it stays held until its lease expires: %w", e.key, ctx.Err())
	}
	return <-released
}
