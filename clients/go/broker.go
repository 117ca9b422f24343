package ticketing

import (
	"context"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"math"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// A Broker keeps connections to a cluster and takes locks over them. Create it with [FromConfig] or [New].
type Broker struct {
	access   *access
	resolver resolver
	settings settings

	accepting     context.Context // ends when the broker starts to drain or close
	stopAccepting context.CancelFunc

	running    context.Context // ends every goroutine
	stop       context.CancelFunc
	goroutines sync.WaitGroup
	wake       chan struct{}
	drain      sync.Once // The first Drain or Close decides how long the work gets, and later ones wait for it.
	close      func() error

	warnedOfUnit atomic.Bool

	mu        sync.Mutex
	engine    engine
	wakesAt   instant                                     // when the timer goroutine runs next
	elections map[context.Context]context.CancelCauseFunc // the contexts of the running calls of Lead
}

// A BrokerOption changes a setting of [New] or [FromConfig].
type BrokerOption func(*settings)

type settings struct {
	name         string
	logger       *slog.Logger
	hook         func(Event)
	futureDomain bool
}

// WithName sets the name that operators see as the holder, before the host and the process id. The default
// is the program's file name.
func WithName(name string) BrokerOption { return func(s *settings) { s.name = name } }

// WithLogger sets the logger for failed connections, failed extensions and lost leases. The default is [slog.Default].
func WithLogger(logger *slog.Logger) BrokerOption { return func(s *settings) { s.logger = logger } }

// WithEvents installs a hook for metrics and traces. The broker calls it from one goroutine, in order. If the hook
// falls 4,096 events behind, the broker drops events and logs their number. If it panics, the broker logs the first
// panic and goes on.
func WithEvents(hook func(Event)) BrokerOption { return func(s *settings) { s.hook = hook } }

// AllowFutureDomain accepts a cluster whose fencing tokens are dated more than 60 days ahead, as after
// `ticketing form --first-token`.
func AllowFutureDomain() BrokerOption { return func(s *settings) { s.futureDomain = true } }

// New returns a broker for the given cluster. It connects in the background, so an unreachable cluster is no
// error here. It fails with [ErrInvalidInput] for a bad address, and with [ErrIO] for an unusable CA.
func New(config Config, options ...BrokerOption) (*Broker, error) {
	if config.TLS.isFile() {
		config.TLS = TLS(absolute(string(config.TLS)))
	}
	config.Addrs = append([]string(nil), config.Addrs...)
	return start(&access{read: func() (Config, string, *Error) { return config, "", nil }}, options)
}

// FromConfig returns a broker for the cluster that the `ticketing` command would use.
//
// The path names a client.toml or its directory. If it is empty, FromConfig uses $TICKETING_CONFIG, or looks in
// the current directory, in ./ticketing-cluster and in $XDG_CONFIG_HOME/ticketing. The variables TICKETING_ADDRS,
// TICKETING_TOKEN and TICKETING_TLS override the file. The broker reads the file again before each dial, so it
// picks up a new client token, CA or address list. It never changes to a weaker TLS mode, and it ignores a file that
// belongs to another cluster.
//
// The broker uses only nodes of the cluster that the file's cluster_id names. If the file has none, or if
// TICKETING_ADDRS is set, the broker stays with the cluster that it reaches first.
func FromConfig(path string, options ...BrokerOption) (*Broker, error) {
	file, err := findConfig(path)
	if err != nil {
		return nil, err
	}
	return start(&access{read: file.read, tlsSource: file.tlsSource()}, options)
}

func start(access *access, options []BrokerOption) (*Broker, error) {
	b := &Broker{access: access, wake: make(chan struct{}, 1)}
	for _, option := range options {
		option(&b.settings)
	}
	target, err := access.load()
	if err != nil {
		return nil, err
	}
	access.last = target
	if b.settings.logger == nil {
		b.settings.logger = slog.Default()
	}
	b.accepting, b.stopAccepting = context.WithCancel(context.Background())
	b.running, b.stop = context.WithCancel(context.Background())
	b.elections = map[context.Context]context.CancelCauseFunc{}
	b.close = sync.OnceValue(b.shutDown)

	b.engine = engine{
		report: startReporter(b.settings.logger, b.settings.hook),
		dial:   func(sl *slot) { b.goroutines.Go(func() { b.connect(sl) }) },
		random: systemRandom,
		name:   clientName(b.settings.name),
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	if target.tls != nil && target.tls.InsecureSkipVerify {
		b.engine.report.log(noCall, slog.LevelWarn, "TLS certificates are not verified; use a CA file outside tests")
	}
	b.engine.start(elapsed(), target)
	b.goroutines.Go(b.runTimers)
	return b, nil
}

// Logger returns the logger of [WithLogger], so that an adapter can log where the broker does.
func (b *Broker) Logger() *slog.Logger { return b.settings.logger }

// systemRandom has no state of its own, which the clones of a machine's snapshot would share.
func systemRandom() uint64 {
	var bytes [8]byte
	rand.Read(bytes[:]) // It never fails.
	return binary.BigEndian.Uint64(bytes[:])
}

func clientName(program string) string {
	if program == "" && len(os.Args) > 0 {
		program = filepath.Base(os.Args[0])
	}
	host, _ := os.Hostname() // The name is only for display.
	return fmt.Sprintf("%s %s %d", program, host, os.Getpid())
}

// do runs f with the engine, which has then caught up with the clock. f must not ask a caller's context
// whether it has ended, because a ticket's context may call do.
func (b *Broker) do(f func(*engine)) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.engine.advance(elapsed())
	f(&b.engine)
	if next := b.engine.timers.next(); next < b.wakesAt {
		b.wakesAt = next
		signal(b.wake)
	}
}

func signal(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

func (b *Broker) runTimers() {
	alarm := time.NewTimer(0)
	defer alarm.Stop()
	for {
		select {
		case <-b.running.Done():
			return
		case <-b.wake:
		case <-alarm.C:
		}
		b.do(func(e *engine) {
			if !countsSleep {
				e.noteDate(time.Now())
			}
			b.wakesAt = min(e.timers.next(), e.now+heartbeat)
			alarm.Reset(b.wakesAt - e.now)
		})
	}
}

// WaitReady waits until the broker is connected to a serving leader. Other calls wait for that themselves. Use
// it at start-up, to find a wrong configuration or to keep the order of the first calls.
//
// It fails at once with [ErrAuth], [ErrProtocol], [ErrUnsupported] or [ErrClosed]. If ctx ends first, it fails
// with [ErrNotConnected], which gives the reason and wraps the context's error.
func (b *Broker) WaitReady(ctx context.Context) error {
	var began instant
	b.do(func(e *engine) { began = e.now })
	for {
		var err *Error
		var changed chan struct{}
		ended := ctx.Err()
		deadline, limited := ctx.Deadline()
		hasTime := ended == nil && (!limited || time.Until(deadline) >= tryWindow)
		b.do(func(e *engine) {
			if hasTime { // A short wait that follows would have none for a replacement.
				e.doubtFrozenHandshakes(e.now)
			}
			switch {
			case e.closing:
				err = closedError()
			case e.current != nil:
			case errors.Is(ended, context.DeadlineExceeded) && e.awaitsProof(began):
			case e.refusal != nil && e.refusal.Kind != ErrIO:
				err = e.refusal
			case ended != nil:
				err = newError(ErrNotConnected, "the broker is not ready: %s", e.whyNoLeader()).because(ended)
				e.noteOutage(err)
			default:
				if e.changed == nil {
					e.changed = make(chan struct{})
				}
				changed = e.changed
			}
		})
		if changed == nil {
			return err.orNil()
		}
		select {
		case <-changed:
		case <-ctx.Done():
		}
	}
}

// Close fails all waiting calls with [ErrClosed], waits up to 5 s for open releases and cancels, and stops the
// broker's goroutines. It returns [ErrIO] if one of them stayed unanswered. Later calls return the same result.
//
// Close does not release held tickets, because their work may still be running. They are no longer extended,
// and their contexts end with their leases. The work of [Broker.Lead] is told to stop at once, and has 0.5 s to do
// so and release its key. Use [Broker.Drain] to let all work finish under its locks.
//
// If a drain is running, Close waits for it as a second Drain does, so a deferred Close cannot cut it short.
func (b *Broker) Close() error {
	if b.accepting.Err() != nil && b.excuseCaller() {
		b.awaitOtherTickets()
		return nil
	}
	b.drain.Do(func() {})
	return b.close()
}

// Drain closes the broker once its tickets have ended. At once, it fails waiting and later lock calls with
// [ErrClosed], and tells the work of [Broker.Lead] to stop. Held tickets are still extended, and can be released.
// A leader that holds no lease gets 2 s more.
//
// When the last ticket is released, lost or detached, Drain returns the result of [Broker.Close]. If ctx ends
// first, it closes the broker without releasing anything, and returns an [ErrTimeout] that wraps the context's error.
// A second Drain waits for the first, whatever its own context does.
//
// Called by the work of Lead, Drain waits only for the other tickets, and the broker closes when that work ends.
func (b *Broker) Drain(ctx context.Context) error {
	if b.excuseCaller() {
		// The drain outlives this call. From then on, only the context's deadline ends it.
		rest, cancel := context.WithCancel(context.Background())
		defer context.AfterFunc(ctx, cancel)()
		if deadline, bounded := ctx.Deadline(); bounded {
			time.AfterFunc(time.Until(deadline), cancel)
		}
		go b.Drain(rest)
		if b.awaitOtherTickets() {
			return nil
		}
	}
	b.drain.Do(func() {
		b.beginDraining()
		b.waitUntil(ctx, math.MaxInt64, func(e *engine) bool { return len(e.held) == 0 })
		b.waitUntil(ctx, graceTimeout, func(*engine) bool { return len(b.elections) == 0 })
	})
	var open []string
	b.do(func(e *engine) {
		for t := range e.held {
			open = append(open, t.Key())
		}
	})
	err := b.close()
	if len(open) == 0 {
		return err
	}
	return newError(ErrTimeout, "the broker closed before all tickets were released (%d open, such as %q); their keys "+
		"stay held until the leases expire; stop the work earlier, or drain for longer", len(open), slices.Min(open)).
		because(ctx.Err())
}

// beginDraining tells the leaders to stop before it fails their lock calls, which then find their contexts ended.
func (b *Broker) beginDraining() {
	b.stopAccepting()
	var stops []context.CancelCauseFunc
	b.do(func(e *engine) {
		if stops = slices.Collect(maps.Values(b.elections)); e.firstAfterStop == 0 {
			e.firstAfterStop = e.callsBegun + 1
		}
	})
	for _, stop := range stops {
		stop(closedError())
	}
	b.do((*engine).beginDraining)
}

// awaitOtherTickets waits until only leaders that wait for the drain hold keys. It returns false if the drain ends first.
func (b *Broker) awaitOtherTickets() bool {
	return b.waitUntil(b.running, math.MaxInt64, func(e *engine) bool {
		for t := range e.held {
			if !t.awaitsDrain {
				return false
			}
		}
		return e.draining && e.commands.Len() == 0
	})
}

// waitUntil reports whether a step of the shutdown is done before ctx ends or the limit passes.
func (b *Broker) waitUntil(ctx context.Context, limit time.Duration, isDone func(*engine) bool) (done bool) {
	for began := time.Now(); ; sleep(ctx, 2*time.Millisecond) {
		if b.do(func(e *engine) { done = isDone(e) }); done || ctx.Err() != nil || time.Since(began) >= limit {
			return done
		}
	}
}

func (b *Broker) shutDown() (err error) {
	b.beginDraining()
	b.waitUntil(b.running, resignTimeout, func(*engine) bool { return len(b.elections) == 0 })
	b.do((*engine).beginClosing)
	b.waitUntil(b.running, commandTimeout, func(e *engine) bool { return e.commands.Len() == 0 })
	b.do(func(e *engine) {
		e.stop()
		if e.unconfirmedEnds > 0 {
			err = outage(ErrIO, "%d releases or cancels were not confirmed before the broker closed; "+
				"their keys may stay held until the leases expire", e.unconfirmedEnds)
		}
	})
	b.stop()
	b.goroutines.Wait()
	var waitForReports func()
	b.do(func(e *engine) {
		waitForReports = e.report.stop()
		for t := range e.tickets {
			t.expireUnattended()
		}
	})
	waitForReports()
	return err
}
