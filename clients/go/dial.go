package ticketing

import (
	"context"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"
)

// A resolver looks up names, and remembers the answers for when the name server is slow or down.
type resolver struct {
	mu    sync.Mutex
	names map[string]*name
}

const namesMax = 256

type name struct {
	ips     []netip.Addr
	err     error
	pending chan struct{} // closed when the look-up in flight ends
	dials   int
}

// resolve returns a name's IP addresses. Each call begins at the next one, because they may be different nodes.
func (b *Broker) resolve(host string) ([]netip.Addr, error) {
	r := &b.resolver
	r.mu.Lock()
	n := r.names[host]
	if n == nil {
		if r.names == nil || len(r.names) >= namesMax {
			r.names = map[string]*name{}
		}
		n = &name{}
		r.names[host] = n
	}
	if n.pending == nil {
		n.pending = make(chan struct{})
		b.goroutines.Go(func() { r.lookUp(b.running, host, n) })
	}
	pending := n.pending
	var patience <-chan time.Time
	if n.ips != nil {
		patience = time.After(lookupPatience)
	}
	r.mu.Unlock()

	select {
	case <-pending:
	case <-patience:
	}

	r.mu.Lock()
	defer r.mu.Unlock()
	if n.ips == nil {
		return nil, n.err
	}
	first := n.dials % len(n.ips)
	n.dials++
	return slices.Concat(n.ips[first:], n.ips[:first]), nil
}

func (r *resolver) lookUp(ctx context.Context, host string, n *name) {
	ctx, cancel := context.WithTimeout(ctx, lookupTimeout)
	defer cancel()
	ips, err := net.DefaultResolver.LookupNetIP(ctx, "ip", host)
	// Name servers shuffle their answers, which would defeat the rotation.
	slices.SortFunc(ips, netip.Addr.Compare)

	r.mu.Lock()
	defer r.mu.Unlock()
	if n.err = err; err == nil {
		n.ips = ips
	}
	close(n.pending)
	n.pending = nil
}

// dialAny connects to the first IP address that accepts. It starts on the next one when one is slow or fails.
func dialAny(ctx context.Context, ips []netip.Addr, port string) (winner net.Conn, firstErr error) {
	ctx, cancel := context.WithTimeout(ctx, stepTimeout)
	defer cancel()
	type outcome struct {
		conn net.Conn
		err  error
	}
	outcomes := make(chan outcome)
	for open := 0; open > 0 || len(ips) > 0 && ctx.Err() == nil; {
		var slow <-chan time.Time
		if len(ips) > 0 && ctx.Err() == nil {
			address := net.JoinHostPort(ips[0].Unmap().String(), port)
			ips, slow = ips[1:], time.After(nextIPDelay)
			open++
			go func() {
				conn, err := new(net.Dialer).DialContext(ctx, "tcp", address)
				outcomes <- outcome{conn, err}
			}()
		}
		select {
		case <-slow:
		case o := <-outcomes:
			open--
			switch {
			case o.err == nil && winner == nil:
				winner = o.conn
				cancel()
			case o.err == nil:
				o.conn.Close()
			case firstErr == nil:
				firstErr = o.err
			}
		}
	}
	if winner != nil {
		return winner, nil
	}
	if firstErr == nil {
		firstErr = ctx.Err()
	}
	return nil, firstErr
}
