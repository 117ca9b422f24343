// The driver exposes the library to the conformance scenarios. tests/conformance/README.md describes its protocol.
package main

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"iter"
	"os"
	"runtime"
	"strconv"
	"strings"
	"sync"
	"time"

	"ticketing"
)

type call struct {
	ID                          int
	Do                          string
	Broker, Ticket, Watch, Call int
	Lead, Term, Once            int
	Fail                        bool
	Hook, Drains                string
	CAPEM                       string `json:"ca_pem"`
	Addrs                       []string
	Token, TLS, Name, Config    string
	Key, Note                   string
	Keys                        []string
	Limit, Weight, Inside       *int
	Shared, Pool                bool
	MaxWaiting                  *int          `json:"max_waiting"`
	AllowOtherLimits            bool          `json:"allow_other_limits"`
	AutoExtend                  bool          `json:"auto_extend"`
	ConfirmRelease              *bool         `json:"confirm_release"`
	Wait                        milliseconds  `json:"wait_ms"`
	Lease                       *milliseconds `json:"lease_ms"`
	Budget                      milliseconds  `json:"budget_ms"`
	Timeout                     milliseconds  `json:"timeout_ms"`
	Hold                        milliseconds  `json:"hold_ms"`
}

type milliseconds int64

func (m milliseconds) duration() time.Duration { return time.Duration(m) * time.Millisecond }

type object = map[string]any

type nextState = func() (*ticketing.KeyState, error, bool)

var (
	objects sync.Map // brokers, tickets, watches, elections, terms and jobs, by the id of the call that created them
	cancels sync.Map // of running calls
	output  sync.Mutex
)

func get[T any](id int) T {
	value, _ := objects.Load(id)
	return value.(T)
}

func main() {
	send(object{"ready": true, "library": "go", "protocol": 2})
	lines := bufio.NewScanner(os.Stdin)
	lines.Buffer(nil, 1<<20)
	for lines.Scan() {
		var c call
		if err := json.Unmarshal(lines.Bytes(), &c); err != nil {
			send(object{"fault": err.Error()})
		} else if start(&c); c.Do == "return" {
			break
		}
	}
	// Go runs nothing at exit, so a program always closes its brokers, usually with defer.
	var closing sync.WaitGroup
	for _, value := range objects.Range {
		if broker, ok := value.(*ticketing.Broker); ok {
			closing.Go(func() { broker.Close() })
		}
	}
	closing.Wait()
}

func send(message object) {
	output.Lock()
	defer output.Unlock()
	json.NewEncoder(os.Stdout).Encode(message)
}

// A watchedContext reports when the library first waits for it. The call has started by then.
type watchedContext struct {
	context.Context
	started func()
}

func (c watchedContext) Done() <-chan struct{} {
	c.started()
	return c.Context.Done()
}

// start returns once the call has finished or is waiting, so that calls start in order.
func start(c *call) {
	ctx, cancel := context.WithCancel(context.Background())
	cancels.Store(c.ID, cancel)
	stop := func() {}
	if c.Do == "wait_ready" || c.Do == "drain" {
		ctx, stop = context.WithTimeout(ctx, c.Timeout.duration())
	}
	running := make(chan struct{})
	started := sync.OnceFunc(func() { close(running) })
	go func() {
		defer stop()
		defer started()
		result, err := run(watchedContext{ctx, started}, c)
		cancels.Delete(c.ID)
		send(answer(c.ID, result, err))
	}()
	<-running
}

func answer(id int, result object, err error) object {
	var failure *ticketing.Error
	switch {
	case err == nil && result == nil:
		return object{"id": id, "ok": object{}}
	case err == nil:
		return object{"id": id, "ok": result}
	case errors.Is(err, context.Canceled):
		return object{"id": id, "error": "dropped"}
	case errors.Is(err, errWork):
		return object{"id": id, "error": "work", "message": err.Error()}
	case errors.As(err, &failure):
		line := object{
			"id": id, "error": string(failure.Kind), "message": err.Error(),
			"field": failure.Field, "value": failure.Value, "range": failure.Range,
			"unavailable": errors.Is(err, ticketing.ErrUnavailable),
		}
		if failure.Pause != nil {
			line["pause"] = describePause(failure.Pause)
		}
		return line
	}
	return object{"id": id, "error": "driver", "message": err.Error()}
}

func run(ctx watchedContext, c *call) (object, error) {
	switch {
	case c.Ticket != 0:
		return runOnTicket(ctx, c, get[*ticketing.Ticket](c.Ticket))
	case c.Broker != 0:
		return runOnBroker(ctx, c, get[*ticketing.Broker](c.Broker))
	}
	switch c.Do {
	case "connect":
		return nil, connect(c)
	case "drop":
		if cancel, ok := cancels.Load(c.Call); ok {
			cancel.(context.CancelFunc)()
		}
		return nil, nil
	case "next":
		ctx.started()
		state, err, _ := get[nextState](c.Watch)()
		return describeState(state, err)
	case "term", "wait_stop", "finish":
		return runOnElection(ctx, c)
	case "end_once":
		return nil, endOnce(c)
	case "tasks":
		return object{"tasks": libraryGoroutines()}, nil
	case "return":
		return nil, nil
	}
	return nil, fmt.Errorf("unknown call %q", c.Do)
}

func connect(c *call) (err error) {
	var broker *ticketing.Broker
	options := []ticketing.BrokerOption{ticketing.WithName(c.Name)}
	switch c.Hook {
	case "throw":
		options = append(options, ticketing.WithEvents(func(ticketing.Event) { panic("the hook throws") }))
	case "block":
		block := sync.OnceFunc(func() { time.Sleep(5 * time.Second) })
		options = append(options, ticketing.WithEvents(func(ticketing.Event) { block() }))
	}
	config := ticketing.Config{Addrs: c.Addrs, Token: c.Token, TLS: ticketing.TLS(c.TLS)}
	if c.CAPEM != "" {
		config.TLS = ticketing.CAPEM([]byte(c.CAPEM))
	}
	if c.Config != "" {
		broker, err = ticketing.FromConfig(c.Config, options...)
	} else {
		broker, err = ticketing.New(config, options...)
	}
	if err == nil {
		objects.Store(c.ID, broker)
	}
	return err
}

func runOnBroker(ctx watchedContext, c *call, broker *ticketing.Broker) (object, error) {
	switch c.Do {
	case "wait_ready":
		return whether("ready", broker.WaitReady(ctx), ticketing.ErrNotConnected)
	case "acquire":
		return c.keep(broker.Lock(ctx, c.Key, c.options()...))
	case "lock":
		return c.keep(broker.LockAll(ctx, c.Keys, c.options()...))
	case "adopt":
		token, err := strconv.ParseUint(c.Token, 10, 64)
		if err != nil {
			return nil, err
		}
		return c.keep(broker.Adopt(ctx, c.Key, token))
	case "once":
		return once(ctx, c, broker)
	case "lead":
		return nil, lead(ctx, c, broker)
	case "drain":
		ctx.started() // A second drain waits without asking its context.
		_, err := whether("", broker.Drain(ctx), ticketing.ErrIO)
		return whether("drained", err, ticketing.ErrTimeout)
	case "inspect":
		return describeState(broker.Inspect(ctx, c.Key))
	case "watch":
		next, _ := iter.Pull2(broker.Watch(context.Background(), c.Key))
		objects.Store(c.ID, next)
		return nil, nil
	case "close":
		ctx.started()
		// The protocol has no way to report the releases that stayed unanswered.
		_, err := whether("", broker.Close(), ticketing.ErrIO)
		return nil, err
	case "leave":
		go broker.Close()
		return nil, nil
	}
	return nil, fmt.Errorf("unknown call %q", c.Do)
}

func (c *call) options() []ticketing.Option {
	options := []ticketing.Option{
		ticketing.Lease(c.Lease.duration()), ticketing.MinWorkBudget(c.Budget.duration()), ticketing.Note(c.Note),
		ticketing.AutoExtend(c.AutoExtend), ticketing.ConfirmRelease(c.ConfirmRelease == nil || *c.ConfirmRelease),
		ticketing.MaxWait(c.Wait.duration()),
	}
	if c.Limit != nil {
		options = append(options, ticketing.Semaphore(*c.Limit))
	}
	if c.Pool {
		options = append(options, ticketing.Pool())
	}
	if c.Weight != nil {
		options = append(options, ticketing.Weight(*c.Weight))
	}
	if c.MaxWaiting != nil {
		options = append(options, ticketing.MaxWaiting(*c.MaxWaiting))
	}
	if c.Shared {
		options = append(options, ticketing.Shared())
	}
	if c.AllowOtherLimits {
		options = append(options, ticketing.AllowOtherLimits())
	}
	if c.Inside != nil {
		options = append(options, ticketing.Inside(get[*ticketing.Ticket](*c.Inside)))
	}
	return options
}

func (c *call) keep(t *ticketing.Ticket, err error) (object, error) {
	if err != nil {
		return nil, err
	}
	objects.Store(c.ID, t)
	return object{
		"token": fmt.Sprint(t.Token()), "key": t.Key(), "keys": t.Keys(), "domain": t.Domain(),
		"shared": t.Shared(), "slot": orNull(t.Slot()), "slots": append([]int{}, t.Slots()...),
	}, nil
}

func runOnTicket(ctx watchedContext, c *call, t *ticketing.Ticket) (object, error) {
	switch c.Do {
	case "release":
		return whether("released", t.Release(ctx), ticketing.ErrLeaseLost)
	case "extend":
		lease := t.Lease()
		if c.Lease != nil {
			lease = c.Lease.duration()
		}
		return whether("extended", t.Extend(ctx, lease), ticketing.ErrLeaseLost)
	case "abandon":
		objects.Delete(c.Ticket)
		t.ReleaseNoWait()
		return nil, nil
	case "remaining":
		return object{"seconds": t.Remaining().Seconds()}, nil
	case "lost":
		return object{"lost": t.Err() != nil}, nil
	case "wait_lost":
		ctx.started()
		<-t.Context().Done()
		return object{"lost": errors.Is(context.Cause(t.Context()), ticketing.ErrLeaseLost)}, nil
	}
	return nil, fmt.Errorf("unknown call %q", c.Do)
}

// whether reports one kind of error as false.
func whether(name string, err error, no ticketing.Kind) (object, error) {
	if err != nil && !errors.Is(err, no) {
		return nil, err
	}
	return object{name: err == nil}, nil
}

func describeState(state *ticketing.KeyState, err error) (object, error) {
	if err != nil {
		return nil, err
	}
	holders := []object{}
	for _, h := range state.Holders {
		holders = append(holders, object{
			"token": fmt.Sprint(h.Token), "name": h.Name, "note": h.Note, "shared": h.Shared,
			"slot": orNull(h.Slot, h.Limit != 0), "weight": h.Weight,
		})
	}
	return object{
		"holders": holders, "in_use": state.InUse, "waiting": state.Waiting,
		"blocked_by": orNull(state.BlockedBy, state.BlockedBy != ""),
		"pause":      describePause(state.Pause), "pool_limit": orNull(state.PoolLimit, state.PoolLimit != 0),
	}, nil
}

func describePause(p *ticketing.Pause) object {
	if p == nil {
		return nil
	}
	var until int64
	if !p.Until.IsZero() {
		until = p.Until.UnixMilli()
	}
	return object{"key": p.Key, "who": p.Who, "reason": p.Reason, "until_ms": until}
}

func orNull(value any, present bool) any {
	if present {
		return value
	}
	return nil
}

// libraryGoroutines counts the goroutines that the library has started.
func libraryGoroutines() int {
	buffer := make([]byte, 1<<22)
	for began := time.Now(); ; time.Sleep(time.Millisecond) {
		// A goroutine that has told Close that it is done stays in the list until it has run again.
		stacks := string(buffer[:runtime.Stack(buffer, true)])
		if !strings.Contains(stacks, " [runnable") || time.Since(began) > 5*time.Second {
			return strings.Count(stacks, "created by ticketing")
		}
	}
}
