package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"math"
	"os"
	"time"

	"github.com/go-redsync/redsync/v4"
	"github.com/go-redsync/redsync/v4/redis/goredis/v9"
	"github.com/redis/go-redis/v9"

	"ticketing"
)

// A mutex belongs to one caller.
type mutex interface {
	Lock(context.Context) error
	Unlock(context.Context) error
}

// connect returns a function that makes mutexes, which all share one client.
func connect(s settings) func(keys []string, o operation) mutex {
	lease := time.Duration(s.LeaseMS) * time.Millisecond
	trust := &tls.Config{RootCAs: x509.NewCertPool()}
	trust.RootCAs.AppendCertsFromPEM(must(os.ReadFile(s.CAFile)))
	switch s.Client {
	case "ticketing":
		broker := must(ticketing.New(ticketing.Config{Addrs: s.Addrs, Token: s.Token, TLS: ticketing.CAFile(s.CAFile)}))
		return func(keys []string, o operation) mutex { return newTicketingMutex(broker, keys, lease, o) }
	case "redsync":
		locks := redsync.New(goredis.NewPool(redis.NewClient(&redis.Options{Addr: s.Addrs[0], TLSConfig: trust})))
		return func(keys []string, _ operation) mutex {
			return redsyncMutex{locks.NewMutex(keys[0], redsync.WithExpiry(lease), redsync.WithTries(math.MaxInt))}
		}
	}
	panic(fmt.Sprintf("unknown client %q", s.Client))
}

func newTicketingMutex(broker *ticketing.Broker, keys []string, lease time.Duration, o operation) mutex {
	m := &ticketingMutex{broker: broker, keys: keys, options: []ticketing.Option{ticketing.Lease(lease)}}
	if o.Shared {
		m.options = append(m.options, ticketing.Shared())
	}
	if o.Pool {
		m.options = append(m.options, ticketing.Pool())
	} else if o.Limit > 0 {
		m.options = append(m.options, ticketing.Semaphore(o.Limit), ticketing.Weight(o.Weight))
	}
	if o.Call == "" {
		return m
	}
	check(m.Lock(context.Background()))
	if o.Call == "extend" {
		return holder{m, func(ctx context.Context) error { return m.ticket.Extend(ctx, lease) }}
	}
	return holder{m, func(ctx context.Context) error {
		_, err := broker.Inspect(ctx, keys[0])
		return err
	}}
}

// A holder keeps its lock, and makes a call in place of each pair.
type holder struct {
	held mutex
	call func(context.Context) error
}

func (h holder) Lock(ctx context.Context) error { return h.call(ctx) }

func (holder) Unlock(context.Context) error { return nil }

type ticketingMutex struct {
	broker  *ticketing.Broker
	keys    []string
	options []ticketing.Option
	ticket  *ticketing.Ticket
}

func (m *ticketingMutex) Lock(ctx context.Context) (err error) {
	if len(m.keys) > 1 {
		m.ticket, err = m.broker.LockAll(ctx, m.keys, m.options...)
	} else {
		m.ticket, err = m.broker.Lock(ctx, m.keys[0], m.options...)
	}
	return err
}

func (m *ticketingMutex) Unlock(ctx context.Context) error { return m.ticket.Release(ctx) }

type redsyncMutex struct{ mutex *redsync.Mutex }

func (m redsyncMutex) Lock(ctx context.Context) error { return m.mutex.LockContext(ctx) }

func (m redsyncMutex) Unlock(ctx context.Context) error {
	_, err := m.mutex.UnlockContext(ctx)
	return err
}
