package gocronlock_test

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/go-co-op/gocron/v2"
	"github.com/jonboulle/clockwork"

	"ticketing"
	"ticketing/gocronlock"
	"ticketing/ticketingtest"
)

// patience only catches a hang.
const patience = time.Minute

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func connect(t *testing.T) *ticketing.Broker {
	config := os.Getenv("TICKETING_TEST_CONFIG")
	if config == "" {
		t.Skip("TICKETING_TEST_CONFIG is not set; `make test-go` starts a node and sets it")
	}
	for _, name := range []string{"TICKETING_ADDRS", "TICKETING_TOKEN", "TICKETING_TLS"} {
		t.Setenv(name, "")
	}
	broker := must(ticketing.FromConfig(config))
	t.Cleanup(func() { broker.Close() })
	must(0, broker.WaitReady(t.Context()))
	return broker
}

// A host is a real scheduler with one hourly job. The test moves its clock, and so decides how far the clocks differ.
type host struct {
	*testing.T
	clock    *clockwork.FakeClock
	outcomes chan error // nil after a run, or why it was skipped
}

// The adapters are wrapped to tell the test when gocron has finished with a run.
type watchedLocker struct {
	*gocronlock.Locker
	*host
}

type unlocker func(context.Context) error

func (u unlocker) Unlock(ctx context.Context) error { return u(ctx) }

func (w watchedLocker) Lock(ctx context.Context, job string) (gocron.Lock, error) {
	lock, err := w.Locker.Lock(ctx, job)
	if err != nil {
		w.outcomes <- err
		return nil, err
	}
	return unlocker(func(ctx context.Context) error {
		w.outcomes <- lock.Unlock(ctx)
		return nil
	}), nil
}

type watchedElector struct {
	*gocronlock.Elector
	*host
}

func (w watchedElector) IsLeader(ctx context.Context) error {
	err := w.Elector.IsLeader(ctx)
	if err != nil {
		w.outcomes <- err
	}
	return err
}

const job = "nightly report"

func newHost(t *testing.T) *host {
	return &host{t, clockwork.NewFakeClockAt(time.Date(2030, 1, 1, 0, 30, 0, 0, time.UTC)), make(chan error, 1)}
}

func (h *host) start(sharing gocron.SchedulerOption, task func()) {
	scheduler := must(gocron.NewScheduler(sharing, gocron.WithClock(h.clock), gocron.WithLocation(time.UTC)))
	must(scheduler.NewJob(gocron.CronJob("0 * * * *", false), gocron.NewTask(task), gocron.WithName(job)))
	scheduler.Start()
	h.Cleanup(func() { scheduler.Shutdown() })
}

func lockingHost(t *testing.T, hold time.Duration, task func(*ticketing.Ticket)) *host {
	h, locker := newHost(t), must(gocronlock.NewLocker(connect(t), t.Name()+"/", hold))
	h.start(gocron.WithDistributedLocker(watchedLocker{locker, h}), func() { task(locker.Ticket(job)) })
	return h
}

func electingHost(t *testing.T, hold time.Duration) (*host, *gocronlock.Elector) {
	h, elector := newHost(t), must(gocronlock.NewElector(connect(t), t.Name(), hold))
	h.start(gocron.WithDistributedElector(watchedElector{elector, h}), func() { h.outcomes <- nil })
	return h, elector
}

func (h *host) strike() {
	ctx, cancel := context.WithTimeout(h.Context(), patience)
	defer cancel()
	if err := h.clock.BlockUntilContext(ctx, 1); err != nil {
		h.Fatal("the scheduler set no timer")
	}
	h.clock.Advance(time.Hour)
}

func (h *host) expect(want error) {
	h.Helper()
	select {
	case got := <-h.outcomes:
		if !errors.Is(got, want) {
			h.Fatalf("got %v, want %v", got, want)
		}
	case <-time.After(patience):
		h.Fatal("the scheduler did not reach its run")
	}
}

func (h *host) nextHour(want error) {
	h.Helper()
	h.strike()
	h.expect(want)
}

func untilFree(t *testing.T, key string) {
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	for state, err := range connect(t).Watch(ctx, key) {
		if must(state, err).HolderCount == 0 {
			return
		}
	}
}

func TestAJobShorterThanTheClockDifferenceRunsOnce(t *testing.T) {
	fast := lockingHost(t, gocronlock.MaxHold, func(*ticketing.Ticket) {})
	slow := lockingHost(t, gocronlock.MaxHold, func(*ticketing.Ticket) { t.Error("the job ran twice") })
	fast.nextHour(nil)
	slow.nextHour(gocronlock.ErrElsewhere)
}

func TestTheHoldSurvivesTheEndOfTheProgram(t *testing.T) {
	broker := connect(t)
	lock := must(must(gocronlock.NewLocker(broker, t.Name(), gocronlock.MaxHold)).Lock(t.Context(), ""))
	if err := errors.Join(lock.Unlock(t.Context()), broker.Close()); err != nil {
		t.Fatal(err)
	}
	holders := must(connect(t).Inspect(t.Context(), t.Name())).Holders
	if len(holders) != 1 || holders[0].Lease < gocronlock.MaxHold {
		t.Errorf("the holders are %+v", holders)
	}
}

func TestTheNextRunIsFreeAfterTheHold(t *testing.T) {
	tokens := make(chan uint64, 2)
	record := func(ticket *ticketing.Ticket) { tokens <- ticket.Token() }
	first, second := lockingHost(t, 300*time.Millisecond, record), lockingHost(t, 300*time.Millisecond, record)
	first.nextHour(nil)
	untilFree(t, t.Name()+"/nightly%20report")
	second.nextHour(nil)
	if a, b := <-tokens, <-tokens; a >= b {
		t.Errorf("the tokens are %d and %d", a, b)
	}
}

func TestAJobLongerThanTheHoldKeepsItsLock(t *testing.T) {
	running, finish := make(chan struct{}), make(chan struct{})
	busy := lockingHost(t, time.Nanosecond, func(*ticketing.Ticket) {
		close(running)
		<-finish
	})
	other := lockingHost(t, time.Nanosecond, func(*ticketing.Ticket) {})
	busy.strike()
	<-running
	other.nextHour(gocronlock.ErrElsewhere)
	close(finish)
	busy.expect(nil)
	other.nextHour(nil)
}

func TestOneSchedulerLeadsUntilItResigns(t *testing.T) {
	leader, elector := electingHost(t, time.Nanosecond)
	follower, _ := electingHost(t, time.Nanosecond)
	for range 2 {
		leader.nextHour(nil)
		follower.nextHour(gocronlock.ErrElsewhere)
	}
	must(0, elector.Resign(t.Context()))
	follower.nextHour(nil)
	leader.nextHour(gocronlock.ErrElsewhere)
}

func TestASlowerSuccessorDoesNotRepeatTheLastRun(t *testing.T) {
	leader, elector := electingHost(t, gocronlock.MaxHold)
	successor, _ := electingHost(t, gocronlock.MaxHold)
	leader.nextHour(nil)
	ctx, cancel := context.WithCancel(t.Context())
	go func() {
		for elector.Ticket() != nil {
			time.Sleep(time.Millisecond)
		}
		cancel()
	}()
	if err := elector.Resign(ctx); !errors.Is(err, context.Canceled) {
		t.Errorf("an interrupted Resign returned %v", err)
	}
	successor.nextHour(gocronlock.ErrElsewhere)
}

func TestResignReturnsOnceTheHoldHasPassedAndTheKeyIsFree(t *testing.T) {
	const hold = 200 * time.Millisecond
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	for _, choose := range []func(*ticketing.Ticket) context.Context{
		func(*ticketing.Ticket) context.Context { return ended },
		(*ticketing.Ticket).Context,
	} {
		broker := connect(t)
		elector, began := must(gocronlock.NewElector(broker, t.Name(), hold)), time.Now()
		must(0, elector.IsLeader(t.Context()))
		must(0, errors.Join(elector.Resign(choose(elector.Ticket())), broker.Close()))
		if took := time.Since(began); took < hold || must(connect(t).Inspect(t.Context(), t.Name())).HolderCount > 0 {
			t.Errorf("Resign took %v, or left the key held", took)
		}
	}
}

func TestALeaderWhoseTicketWasReleasedTakesTheKeyAgain(t *testing.T) {
	leader, elector := electingHost(t, time.Nanosecond)
	leader.nextHour(nil)
	must(0, elector.Ticket().Release(t.Context()))
	leader.nextHour(nil)
}

func TestDrainReleasesALockAfterItsHold(t *testing.T) {
	broker := connect(t)
	lock := must(must(gocronlock.NewLocker(broker, t.Name(), 200*time.Millisecond)).Lock(t.Context(), ""))
	must(0, errors.Join(lock.Unlock(t.Context()), broker.Drain(t.Context())))
	if state := must(connect(t).Inspect(t.Context(), t.Name())); state.HolderCount > 0 {
		t.Errorf("the holders are %+v", state.Holders)
	}
}

func TestARunAsksAgainDuringAnOutageButNotBeyondItsHold(t *testing.T) {
	t.Setenv("TICKETING_TEST_CONFIG", "") // The test stops its node.
	node := ticketingtest.Start(t)
	node.Stop(t)
	var tries atomic.Int32
	broker := node.NewBroker(t, ticketing.WithEvents(func(e ticketing.Event) {
		if e.Kind == ticketing.EventAsked {
			tries.Add(1)
		}
	}))
	began := time.Now()
	_, err := must(gocronlock.NewLocker(broker, "", 2*time.Second)).Lock(t.Context(), job)
	if broker.Close(); !errors.Is(err, ticketing.ErrUnavailable) || errors.Is(err, gocronlock.ErrElsewhere) ||
		time.Since(began) < 2*time.Second || tries.Load() < 2 {
		t.Errorf("got %v after %v and %d tries", err, time.Since(began), tries.Load())
	}
}

func TestOnlyARunThatNoSchedulerMakesIsLogged(t *testing.T) {
	t.Setenv("TICKETING_TEST_CONFIG", "") // The test stops its node.
	node, log := ticketingtest.Start(t), must(os.Create(filepath.Join(t.TempDir(), "log")))
	defer log.Close()
	broker := node.NewBroker(t, ticketing.WithLogger(slog.New(slog.NewTextHandler(log, nil))))
	expect := func(text string, want int) {
		t.Helper()
		if logged := string(must(os.ReadFile(log.Name()))); strings.Count(logged, text) != want {
			t.Errorf("want %q %d times in %q", text, want, logged)
		}
	}
	long, short := must(gocronlock.NewLocker(broker, "", time.Minute)), must(gocronlock.NewLocker(broker, "", time.Millisecond))
	must(long.Lock(t.Context(), job))
	long.Lock(t.Context(), job)
	expect("skipping a run", 0)
	time.Sleep(20 * time.Millisecond)
	short.Lock(t.Context(), job)
	expect("an earlier run still holds the key", 1)
	must(0, long.Ticket(job).Release(t.Context()))
	node.Stop(t)
	short.Lock(t.Context(), job)
	must(gocronlock.NewElector(broker, "leader", time.Millisecond)).IsLeader(t.Context())
	expect("which no scheduler may make", 2)
}

func TestALeaderThatLostItsLeaseStopsRunningJobs(t *testing.T) {
	leader, elector := electingHost(t, time.Nanosecond)
	successor, _ := electingHost(t, time.Nanosecond)
	leader.nextHour(nil)
	ticket := elector.Ticket()
	must(0, must(connect(t).Adopt(t.Context(), ticket.Key(), ticket.Token())).Release(t.Context()))
	successor.nextHour(nil)
	if err := ticket.Extend(t.Context(), time.Second); !errors.Is(err, ticketing.ErrLeaseLost) {
		t.Fatal(err)
	}
	leader.nextHour(gocronlock.ErrElsewhere)
}

func TestBadSettingsFailAtOnceAndAnyJobNameWorks(t *testing.T) {
	broker := connect(t)
	for prefix, hold := range map[string]time.Duration{"a b": time.Second, "a": 0, "b": time.Hour, strings.Repeat("x", 97): time.Second} {
		if _, err := gocronlock.NewLocker(broker, prefix, hold); err == nil {
			t.Errorf("the prefix %q with the hold %v was accepted", prefix, hold)
		}
	}
	locker := must(gocronlock.NewLocker(broker, strings.Repeat("x", 96), time.Nanosecond))
	for _, name := range []string{"a b", "a%20b", "\xff\n", strings.Repeat("y", 200), strings.Repeat("y", 201)} {
		defer must(locker.Lock(t.Context(), name)).Unlock(t.Context())
	}
}
