package gocronlock_test

import (
	"context"
	"time"

	"github.com/go-co-op/gocron/v2"

	"ticketing"
	"ticketing/gocronlock"
)

// The released interface, which must keep compiling.
var (
	_ func(*ticketing.Broker, string, time.Duration) (*gocronlock.Locker, error)  = gocronlock.NewLocker
	_ func(*ticketing.Broker, string, time.Duration) (*gocronlock.Elector, error) = gocronlock.NewElector

	_ interface {
		gocron.Locker
		Ticket(string) *ticketing.Ticket
	} = (*gocronlock.Locker)(nil)
	_ interface {
		gocron.Elector
		Ticket() *ticketing.Ticket
		Resign(context.Context) error
	} = (*gocronlock.Elector)(nil)

	_ error                                          = gocronlock.ErrElsewhere
	_ [gocronlock.MaxHold - 160*time.Second]struct{} // A smaller limit would refuse a released program's hold.
)
