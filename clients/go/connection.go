package ticketing

import (
	"bufio"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"io"
	"net"
	"net/netip"
	"os"
	"runtime"
	"strings"
	"sync/atomic"
	"time"

	"ticketing/internal/wire"
)

// drainTime is how long a drain listens to a silent socket.
const drainTime = 50 * time.Millisecond

// A connection carries the bytes of one session. It implements link.
type connection struct {
	dialledAt instant

	socket      net.Conn
	stream      net.Conn // the socket, or TLS over it
	input       *bufio.Reader
	hasOutput   chan struct{}
	drainWanted atomic.Bool
	closed      context.Context
	cancel      context.CancelFunc
}

func (c *connection) flush() { signal(c.hasOutput) }
func (c *connection) close() { c.cancel() }

func (c *connection) drain() {
	c.drainWanted.Store(true)
	c.socket.SetReadDeadline(time.Unix(1, 0)) // This interrupts the reader.
}

// connect dials a slot's address, and then serves the session until it ends.
func (b *Broker) connect(sl *slot) {
	c, g, err := b.open(sl, b.reload())
	if err != nil {
		b.do(func(e *engine) { e.dialFailed(sl, err) })
		return
	}
	defer c.socket.Close()
	defer c.close()
	var s *session
	if b.do(func(e *engine) { s = e.opened(sl, g, c) }); s != nil {
		b.goroutines.Go(func() { b.writeLoop(c, s) })
		b.readLoop(c, s)
	}
}

func (b *Broker) open(sl *slot, t target) (c *connection, g greeting, failure *Error) {
	host, port, _ := net.SplitHostPort(sl.address)
	ip, err := netip.ParseAddr(host)
	ips := []netip.Addr{ip}
	if err != nil {
		b.do(func(*engine) { sl.resolving = true })
		ips, err = b.resolve(host)
		b.do(func(e *engine) { e.resolved(sl) })
		if err != nil {
			return nil, g, newError(ErrNotConnected, "the DNS look-up of %s failed: %v", host, err)
		}
	}
	dialledAt := elapsed()
	socket, err := dialAny(b.running, ips, port)
	if err != nil {
		return nil, g, newError(ErrNotConnected, "cannot connect: %v", rootCause(err))
	}
	c = &connection{socket: socket, stream: socket, dialledAt: dialledAt, hasOutput: make(chan struct{}, 1)}
	c.closed, c.cancel = context.WithCancel(b.running)
	// Closing the TLS stream instead could block, because that writes an alert.
	closed := c.closed
	b.goroutines.Go(func() {
		<-closed.Done()
		socket.Close()
	})
	if g, failure = b.handshake(sl, c, t.tls, host, t.token); failure == nil {
		return c, g, nil
	}
	if c.close(); failure.Kind == ErrAuth && t.token == "" && os.Getenv("TICKETING_WITHHELD") != "" {
		failure = newError(ErrAuth, "the cluster needs a client token (auth_failed), but `ticketing run` removed "+
			"TICKETING_TOKEN from this job's environment; add --pass-token to that command")
	}
	return nil, g, failure
}

// rootCause drops the addresses from a network error, so that equal failures read the same.
func rootCause(err error) error {
	for errors.Unwrap(err) != nil {
		err = errors.Unwrap(err)
	}
	if err == io.EOF {
		return errors.New("the other side closed the connection")
	}
	return err
}

func (b *Broker) handshake(sl *slot, c *connection, config *tls.Config, host, token string) (g greeting, failure *Error) {
	// Those two ports wait for the other side to speak first.
	hint := "; if this lasts, check that this is the node's client port, not its peer or admin port"
	if config != nil {
		if failure = c.secure(config, host, b.access.tlsSource); failure != nil {
			return g, failure
		}
		g.verified = !config.InsecureSkipVerify
	} else {
		// A node with TLS waits for the client to speak first.
		hint = "; if the node uses TLS, set tls" + b.access.tlsSource + hint
	}
	// A short wait ends before this dial does.
	b.do(func(*engine) { sl.pending = "it is connected, but has sent no banner yet" + hint })
	c.input = bufio.NewReaderSize(c.stream, 2*wire.MaxReplyBytes)
	line, failure := c.readLine("banner", hint)
	b.do(func(*engine) { sl.pending = "" })
	if failure != nil {
		return g, failure
	}
	if reason, refused := strings.CutPrefix(line, "E"); refused && !strings.Contains(reason, " ") {
		return g, failureOf(reason)
	}
	var err error
	if g.Banner, err = wire.ParseBanner(line); err != nil {
		return g, newError(ErrProtocol, "%v; use the node's client port, 5225 by default", err)
	}
	g.token = token
	if b.do(func(e *engine) { failure = e.checkNode(g) }); failure != nil {
		return g, failure
	}
	if !g.Complete {
		return g, newError(ErrUnsupported, "the node is too old for this library; upgrade the cluster to 2.0 or later")
	}
	// The program's start counts too, because testing/synctest sets the date to the year 2000.
	if date := g.Domain.Date(); min(time.Until(date), date.Sub(started)) > futureDomainMax && !b.settings.futureDomain {
		return g, newError(ErrProtocol, "its fencing tokens are dated %s, more than 60 days ahead; check the clocks, "+
			"or use AllowFutureDomain", date.UTC().Format(time.DateOnly))
	}
	sentAt := elapsed()
	if _, err := c.stream.Write(wire.Response(token, g.Nonce)); err != nil {
		return g, newError(ErrNotConnected, "cannot send the handshake: %v", rootCause(err))
	}
	if line, failure = c.readLine("reply to the handshake", ""); failure != nil {
		return g, failure
	}
	firstLine := elapsed() - sentAt
	if firstLine >= doubtAfter {
		g.frozenAt = sentAt + stepTimeout // A running process would have given up then.
	}
	// Each of the two steps takes a round trip or more, and a stall of this process lengthens only one.
	g.roundTrip = min(sentAt-c.dialledAt, firstLine)
	switch first, _, _ := wire.Decode([]byte(line + "\n")); first.Op {
	case wire.KeepAlive, wire.Leader:
		g.leader = first.Text
	case wire.Failed:
		return g, failureOf(first.Text)
	default:
		return g, newError(ErrProtocol, "it answered the handshake with %.40q", line)
	}
	c.socket.SetDeadline(time.Time{})
	return g, nil
}

func (c *connection) secure(config *tls.Config, host, tlsSource string) *Error {
	config = config.Clone()
	config.ServerName = host
	stream := tls.Client(c.socket, config)
	c.stream = stream
	c.socket.SetDeadline(time.Now().Add(stepTimeout))
	err := stream.Handshake()
	if untrusted, ok := errors.AsType[*tls.CertificateVerificationError](err); ok {
		failure := newError(ErrIO, "its certificate is not trusted: %v; set tls%s to the cluster's ca.pem, and use an "+
			"address that the certificate names", untrusted.Err, tlsSource)
		invalid, ok := errors.AsType[x509.CertificateInvalidError](err)
		failure.expired = ok && invalid.Reason == x509.Expired
		return failure
	} else if err != nil {
		return newError(ErrNotConnected, "the TLS handshake failed: %v; check that the node uses TLS, or turn off tls%s",
			rootCause(err), tlsSource)
	}
	return nil
}

func (c *connection) readLine(what, hint string) (string, *Error) {
	c.socket.SetDeadline(time.Now().Add(stepTimeout))
	var line []byte
	for lastLook := false; len(line) < wire.MaxLineBytes; {
		next, err := c.input.ReadByte()
		if errors.Is(err, os.ErrDeadlineExceeded) && !lastLook {
			// A freeze can end the read without a look at the socket, where the line may be waiting.
			lastLook = true
			c.socket.SetDeadline(time.Now().Add(drainTime))
			continue
		}
		if err != nil {
			return "", newError(ErrNotConnected, "no %s arrived: %v%s", what, rootCause(err), hint)
		}
		if next == '\n' {
			return string(line), nil
		}
		line = append(line, next)
	}
	return "", newError(ErrProtocol, "its %s is too long; use the node's client port, 5225 by default", what)
}

func (b *Broker) readLoop(c *connection, s *session) {
	var drainEnd time.Time // zero unless draining
	for incomplete := 0; ; {
		// A read that starts after its deadline fails without looking at the socket.
		looks := time.Until(drainEnd) > drainTime/2
		_, err := c.input.Peek(incomplete + 1)
		switch {
		case err == nil:
			input, _ := c.input.Peek(c.input.Buffered())
			used := 0
			b.do(func(e *engine) { used = e.received(s, input) })
			c.input.Discard(used)
			incomplete = len(input) - used
			if c.closed.Err() != nil {
				err = net.ErrClosed
			} else if !drainEnd.IsZero() && !looks {
				// Bytes keep coming, so these are not old ones.
				drainEnd = time.Time{}
				b.endDrain(c, s)
			}
		case !errors.Is(err, os.ErrDeadlineExceeded):
		case looks && time.Since(drainEnd) < stallMin && !c.drainWanted.Load():
			drainEnd, err = time.Time{}, nil
			b.endDrain(c, s)
		default:
			c.drainWanted.Store(false)
			drainEnd = time.Now().Add(drainTime)
			err = c.socket.SetReadDeadline(drainEnd)
		}
		if err != nil {
			b.do(func(e *engine) { e.broke(s, newError(ErrNotConnected, "the session ended: %v", rootCause(err))) })
			return
		}
	}
}

func (b *Broker) endDrain(c *connection, s *session) {
	b.do(func(e *engine) {
		if c.drainWanted.Load() {
			c.drain() // The engine asked again meanwhile.
		} else {
			c.socket.SetReadDeadline(time.Time{})
			e.drained(s)
		}
	})
}

func (b *Broker) writeLoop(c *connection, s *session) {
	const keptMax = 64 << 10
	var output []byte
	for {
		select {
		case <-c.closed.Done():
			return
		case <-c.hasOutput:
		}
		// Let the other callers that one read has woken add their requests to this write.
		runtime.Gosched()
		b.mu.Lock()
		output, s.output = s.output, output[:0]
		b.mu.Unlock()
		if len(output) == 0 {
			continue
		}
		if _, err := c.stream.Write(output); err != nil {
			return // The reader gets the error too, after the replies that have already arrived.
		}
		if cap(output) > keptMax {
			output = nil
		}
	}
}
