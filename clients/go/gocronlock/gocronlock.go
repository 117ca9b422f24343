// Package gocronlock lets several gocron schedulers share their jobs, so that each run happens once.
//
// A [Locker] gives each run to the scheduler that asks first. An [Elector] gives all runs to one scheduler.
//
// Schedulers' clocks differ, so a short job can be over before the slowest scheduler starts the same run. Both
// adapters therefore keep their lock for a minimum time from the start of a run. Choose that hold longer than the
// difference between the clocks, and for a Locker also shorter than the interval between runs. The schedulers
// must aim at the same times, as they do with gocron.CronJob.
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
// may mean that no scheduler runs the job.
var ErrElsewhere = errors.New("gocronlock: another scheduler runs the job")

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

func (h holder) try(ctx context.Context, key string) (*ticketing.Ticket, error) {
	// The broker extends a lease when two thirds are left, and those must cover the hold.
	ticket, err := h.broker.TryLock(ctx, key, ticketing.Lease(max(ticketing.DefaultLease, h.hold*3/2+time.Second)))
	if errors.Is(err, ticketing.ErrTimeout) {
		err = fmt.Errorf("%w: %w", ErrElsewhere, err)
	}
	return ticket, err
}

// release gives a ticket back once the hold has passed. If the broker closes first, the lease runs out instead.
func (h holder) release(ctx context.Context, ticket *ticketing.Ticket, runStarted time.Time) error {
	left := h.hold - time.Since(runStarted)
	if left <= 0 || ticket.Err() != nil {
		return ticket.Release(ctx)
	}
	time.AfterFunc(left, func() { ticket.ReleaseNoWait() }) // The broker logs a failure.
	return nil
}

// A Locker is a gocron.Locker. Pass it to gocron.WithDistributedLocker, and name each job with gocron.WithName.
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

// Lock tries once to take the job's lock.
func (l *Locker) Lock(ctx context.Context, job string) (gocron.Lock, error) {
	ticket, err := l.try(ctx, l.key(job))
	if err != nil {
		return nil, err
	}
	l.running.Store(job, ticket)
	return &run{l, job, ticket, time.Now()}, nil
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
	return r.locker.release(ctx, r.ticket, r.started)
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

// IsLeader returns nil if this scheduler holds the key or can take it now.
func (e *Elector) IsLeader(ctx context.Context) (err error) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.ticket != nil && e.ticket.Err() != nil {
		e.ticket.ReleaseNoWait() // It can only repeat the loss.
		e.ticket = nil
	}
	if e.ticket == nil {
		e.ticket, err = e.try(ctx, e.key)
	} else if e.ticket.Remaining() < e.hold {
		// Extensions are failing. If the lease ended within the hold, a slower scheduler could repeat this run.
		err = e.ticket.Extend(ctx, e.ticket.Lease())
	}
	if err == nil {
		e.lastRun = time.Now()
	}
	return err
}

// Ticket returns the leader's ticket, or nil if this scheduler has not been elected. See [Locker.Ticket].
func (e *Elector) Ticket() *ticketing.Ticket {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.ticket
}

// Resign lets another scheduler lead once the hold of the last run has passed. Call it after the scheduler's Shutdown.
func (e *Elector) Resign(ctx context.Context) error {
	e.mu.Lock()
	defer e.mu.Unlock()
	ticket := e.ticket
	if e.ticket = nil; ticket == nil {
		return nil
	}
	return e.release(ctx, ticket, e.lastRun)
}
