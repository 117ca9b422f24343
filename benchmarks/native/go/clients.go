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
func connect(s settings) func(key string) mutex {
	lease := time.Duration(s.LeaseMS) * time.Millisecond
	trust := &tls.Config{RootCAs: x509.NewCertPool()}
	trust.RootCAs.AppendCertsFromPEM(must(os.ReadFile(s.CAFile)))
	switch s.Client {
	case "ticketing":
		broker := must(ticketing.New(ticketing.Config{Addrs: s.Addrs, Token: s.Token, TLS: ticketing.CAFile(s.CAFile)}))
		return func(key string) mutex { return &ticketingMutex{broker: broker, key: key, lease: lease} }
	case "redsync":
		locks := redsync.New(goredis.NewPool(redis.NewClient(&redis.Options{Addr: s.Addrs[0], TLSConfig: trust})))
		return func(key string) mutex {
			return redsyncMutex{locks.NewMutex(key, redsync.WithExpiry(lease), redsync.WithTries(math.MaxInt))}
		}
	}
	panic(fmt.Sprintf("unknown client %q", s.Client))
}

type ticketingMutex struct {
	broker *ticketing.Broker
	key    string
	lease  time.Duration
	ticket *ticketing.Ticket
}

func (m *ticketingMutex) Lock(ctx context.Context) (err error) {
	m.ticket, err = m.broker.Lock(ctx, m.key, ticketing.Lease(m.lease))
	return err
}

func (m *ticketingMutex) Unlock(ctx context.Context) error { return m.ticket.Release(ctx) }

type redsyncMutex struct{ mutex *redsync.Mutex }

func (m redsyncMutex) Lock(ctx context.Context) error { return m.mutex.LockContext(ctx) }

func (m redsyncMutex) Unlock(ctx context.Context) error {
	_, err := m.mutex.UnlockContext(ctx)
	return err
}
