// Package ticketingtest helps to test code that takes locks.
//
// [Start] runs a real node for one test, and can expire a lease, create a pool, pause a key or stop the node. It needs
// the `ticketing` command on PATH. If TICKETING_TEST_CONFIG names the client.toml of a running node, it uses that node
// instead.
//
// [NewTicket] makes a ticket for a unit test that needs no node.
package ticketingtest

import (
	"context"
	"errors"
	"os"
	"sync"
	"testing"
	"time"

	"ticketing"
	"ticketing/internal/testhook"
)

const (
	variable = "TICKETING_TEST_CONFIG"

	// patience allows for a machine that runs many tests at once.
	patience         = time.Minute
	externalPatience = 10 * time.Second
)

// A Node is a lock server for a test. Its methods end the test if they fail, so call them on the test's goroutine.
type Node struct {
	// Broker is connected to the node, and is closed when the test ends.
	Broker *ticketing.Broker
	// Config has the node's address and client token, for ticketing.New.
	Config ticketing.Config
	// ConfigFile is the path of the node's client.toml, for ticketing.FromConfig or $TICKETING_CONFIG.
	ConfigFile string
	// External says that TICKETING_TEST_CONFIG names the node. Other tests then share it, and a test cannot stop it
	// or change its pools and pauses.
	External bool

	mu      sync.Mutex
	process *process
	brokers []*ticketing.Broker
	stopped bool
}

// Start starts a node on free loopback ports, which takes about a second. The node and its files are removed when
// the test ends, or when its process is killed. The variables that configure ticketing.FromConfig have no effect
// here, so a test cannot reach a real cluster by accident.
func Start(t testing.TB) *Node {
	t.Helper()
	n := &Node{ConfigFile: os.Getenv(variable)}
	if n.External = n.ConfigFile != ""; !n.External {
		var err error
		if n.process, n.ConfigFile, err = startProcess(); err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() {
			if err := n.process.end(); err != nil {
				t.Errorf("the test node did not end cleanly: %v", err)
			}
		})
	}
	config, err := testhook.ReadConfig(n.ConfigFile)
	if err != nil {
		n.unreachable(t, err)
	}
	n.Config = config.(ticketing.Config)
	n.Broker = n.NewBroker(t)
	return n
}

// NewBroker returns another connected broker, to play a second program or to pass options. It is closed when t ends.
func (n *Node) NewBroker(t testing.TB, options ...ticketing.BrokerOption) *ticketing.Broker {
	t.Helper()
	broker, err := ticketing.New(n.Config, options...)
	if err != nil {
		n.unreachable(t, err)
	}
	t.Cleanup(func() { broker.Close() }) // After an outage, a release may be unconfirmed.
	n.mu.Lock()
	defer n.mu.Unlock()
	n.brokers = append(n.brokers, broker)
	if !n.stopped {
		n.waitReady(t, broker)
	}
	return broker
}

func (n *Node) waitReady(t testing.TB, broker *ticketing.Broker) {
	t.Helper()
	limit := patience
	if n.External {
		limit = externalPatience
	}
	ctx, cancel := context.WithTimeout(context.Background(), limit)
	defer cancel()
	if err := broker.WaitReady(ctx); err != nil && !errors.Is(err, ticketing.ErrClosed) {
		n.unreachable(t, err)
	}
}

func (n *Node) unreachable(t testing.TB, cause error) {
	t.Helper()
	if n.External {
		t.Fatalf("cannot reach the node that %s names (%s): %v. Start it, or unset the variable.", variable, n.ConfigFile, cause)
	}
	t.Fatalf("cannot reach the test node: %v", cause)
}

// Expire ends the lease of a key's holder, and returns its fencing token. If there are several, it ends the oldest.
// The next waiter gets the key. Like a paused program, the holder finds out only at its next extension or release.
func (n *Node) Expire(t testing.TB, key string) (token uint64) {
	t.Helper()
	// The test may have closed its brokers, or may count their events.
	broker, err := ticketing.New(n.Config)
	if err == nil {
		defer broker.Close()
		token, err = expire(context.Background(), broker, key)
	}
	if err != nil {
		t.Fatalf("cannot expire %q: %v", key, err)
	}
	return token
}

func expire(ctx context.Context, broker *ticketing.Broker, key string) (token uint64, err error) {
	state, err := broker.Inspect(ctx, key)
	if err != nil {
		return 0, err
	}
	if len(state.Holders) == 0 {
		return 0, errors.New("nobody holds it")
	}
	ticket, err := broker.Adopt(ctx, key, state.Holders[0].Token, ticketing.Lease(ticketing.DefaultLease))
	if err != nil {
		return 0, err
	}
	return ticket.Token(), ticket.Release(ctx)
}

// Stop stops the node, so that calls fail as in an outage. It fails if the node is External.
func (n *Node) Stop(t testing.TB) {
	t.Helper()
	n.mu.Lock()
	defer n.mu.Unlock()
	n.control(t, "stop", request{"command": "stop"})
	n.stopped = true
}

// Start starts a stopped node at the same address, and waits until its brokers have reconnected. A lock that was
// held at the stop may be lost.
func (n *Node) Start(t testing.TB) {
	t.Helper()
	n.mu.Lock()
	defer n.mu.Unlock()
	n.control(t, "start", request{"command": "start"})
	n.stopped = false
	for _, broker := range n.brokers {
		n.waitReady(t, broker)
	}
}

// SetPool creates a pool with limit permits for ticketing.Pool, or changes its limit. It fails if the node is External.
func (n *Node) SetPool(t testing.TB, name string, limit int) {
	t.Helper()
	n.mu.Lock()
	defer n.mu.Unlock()
	n.control(t, "set a pool on", request{"command": "set_pool", "name": name, "limit": limit})
}

// Pause pauses a key until [Node.Resume], as an operator would. Callers get the reason. It fails if the node is External.
func (n *Node) Pause(t testing.TB, key, reason string) {
	t.Helper()
	n.mu.Lock()
	defer n.mu.Unlock()
	n.control(t, "pause a key on", request{"command": "pause", "key": key, "reason": reason})
}

// Resume ends the pause of a key. Repeating it is harmless. It fails if the node is External.
func (n *Node) Resume(t testing.TB, key string) {
	t.Helper()
	n.mu.Lock()
	defer n.mu.Unlock()
	n.control(t, "resume a key on", request{"command": "resume", "key": key})
}

func (n *Node) control(t testing.TB, action string, command request) {
	t.Helper()
	if n.External {
		t.Fatalf("cannot %s the node that %s names, because this test did not start it. "+
			"Unset the variable, or skip this test.", action, variable)
	}
	if err := n.process.send(command); err != nil {
		t.Fatalf("cannot %s the test node: %v", action, err)
	}
}
