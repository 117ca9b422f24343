package ticketing_test

import (
	"context"
	"database/sql"
	"fmt"
	"iter"
	"log/slog"
	"testing"
	"time"

	. "ticketing"
	"ticketing/fencing"
	"ticketing/ticketingtest"
)

// This file names the released interface with its types, so a change that would break a program does not compile. Add to
// it after a release, and change a line only with an upgrade step. The other modules have their own lists.

type work = func(context.Context, *Ticket) error

var (
	_ func(Config, ...BrokerOption) (*Broker, error) = New
	_ func(string, ...BrokerOption) (*Broker, error) = FromConfig
	_ func(string) TLS                               = CAFile

	_ func(string) BrokerOption       = WithName
	_ func(*slog.Logger) BrokerOption = WithLogger
	_ func(func(Event)) BrokerOption  = WithEvents
	_ func() BrokerOption             = AllowFutureDomain

	_                         = []func(time.Duration) Option{Lease, MaxWait, MinWorkBudget}
	_                         = []func() Option{Shared, AllowOtherLimits}
	_                         = []func(bool) Option{AutoExtend, ConfirmRelease}
	_ func(int) Option        = Semaphore
	_ func(string) Option     = Note
	_ func(...*Ticket) Option = Inside

	_ interface {
		Lock(context.Context, string, ...Option) (*Ticket, error)
		TryLock(context.Context, string, ...Option) (*Ticket, error)
		LockAll(context.Context, []string, ...Option) (*Ticket, error)
		WithLock(context.Context, string, work, ...Option) error
		Lead(context.Context, string, work, ...Option) error
		Adopt(context.Context, string, uint64, ...Option) (*Ticket, error)
		Inspect(context.Context, string) (*KeyState, error)
		Watch(context.Context, string) iter.Seq2[*KeyState, error]
		WaitReady(context.Context) error
		Close() error
	} = (*Broker)(nil)

	_ interface {
		fencing.Grant
		Key() string
		Lease() time.Duration
		Domain() string
		Context() context.Context
		Err() error
		Remaining() time.Duration
		Extend(context.Context, time.Duration) error
		Release(context.Context) error
		ReleaseNoWait() error
		Do(context.Context, work) error
		Detach()
	} = (*Ticket)(nil)

	_ interface {
		error
		Is(error) bool
		Unwrap() error
	} = &Error{Kind: ErrIO, Field: "", Value: "", Range: "", State: &KeyState{}}
	_ error = ErrIO

	// A conversion needs exactly the same fields, as a literal without field names does.
	_ = Config(struct {
		Addrs []string
		Token string
		TLS   TLS
	}{})
	_ = KeyState(struct {
		Key                  string
		Holders              []Holder
		HolderCount, Waiting int
		BlockedBy            string
		Version              uint64
		InUse                int
		Pause                *Pause
		PoolLimit            int
	}{})
	_ = Holder(struct {
		Token                  uint64
		Name, Note             string
		Keys                   []string
		Held, Lease, LeaseLeft time.Duration
		Shared                 bool
		Limit, Slot            int
		Weight                 int
	}{})
	_ = map[Event]bool{{Kind: EventAsked, Key: "", Detail: "", Duration: time.Second}: true}

	_ func(context.Context, *sql.Tx, fencing.Grant, ...fencing.Option) error = fencing.Advance
	_ func(...fencing.Option) (string, error)                                = fencing.Schema
	_ func(string) fencing.Option                                            = fencing.Table
	_ func(time.Duration) fencing.Option                                     = fencing.IdleTimeout
	_ error                                                                  = &fencing.StaleTokenError{Key: "", Token: uint64(0), Mark: uint64(0)}

	// Programs implement this interface, so it must not grow.
	_ fencing.Grant = interface {
		Keys() []string
		Token() uint64
		Slot() (int, bool)
		Shared() bool
	}(nil)
)

var (
	_ func(*Broker, context.Context) error = (*Broker).Drain
	_ func(*Ticket) bool                   = (*Ticket).Held
	_ func([]byte) TLS                     = CAPEM
	_ func() []string                      = Event{Time: time.Time{}, Context: context.Background(), Unavailable: true}.Keys
	_ fmt.Formatter                        = Config{}
	_ slog.LogValuer                       = Config{}

	_ = []error{ErrUnavailable, &Error{Unavailable: true}}

	_ func(testing.TB) *ticketingtest.Node                  = ticketingtest.Start
	_ func(testing.TB, string, uint64, ...Option) *Ticket   = ticketingtest.NewTicket
	_ func(testing.TB, []string, uint64, ...Option) *Ticket = ticketingtest.NewSetTicket
	_ func(testing.TB, *Ticket)                             = ticketingtest.Lose

	_ interface {
		NewBroker(testing.TB, ...BrokerOption) *Broker
		Expire(testing.TB, string) uint64
		Stop(testing.TB)
		Start(testing.TB)
	} = &ticketingtest.Node{Broker: (*Broker)(nil), Config: Config{}, ConfigFile: "", External: true}
)

func TestTheConstantsOfReleasedVersionsKeepTheirValues(t *testing.T) {
	for got, want := range map[any]any{
		ErrTimeout: Kind("timeout"), ErrBusy: Kind("busy"), ErrNotConnected: Kind("not_connected"),
		ErrIndeterminate: Kind("indeterminate"), ErrInsufficientLease: Kind("insufficient_lease"),
		ErrLeaseLost: Kind("lease_lost"), ErrConflict: Kind("conflict"), ErrUnsupported: Kind("unsupported"),
		ErrAuth: Kind("auth"), ErrDenied: Kind("denied"), ErrInvalidInput: Kind("invalid_input"),
		ErrClosed: Kind("closed"), ErrProtocol: Kind("protocol"), ErrIO: Kind("io"),

		EventAsked: EventKind("asked"), EventAcquired: EventKind("acquired"), EventFailed: EventKind("failed"),
		EventExtended: EventKind("extended"), EventEnded: EventKind("ended"),
		EventSessionOpened: EventKind("session_opened"), EventSessionEnded: EventKind("session_ended"),

		TLSOff: TLS("off"), TLSSystemRoots: TLS("system-roots"), TLSInsecureSkipVerify: TLS("insecure-skip-verify"),

		DefaultLease: 30 * time.Second, fencing.DefaultTable: "ticketing_marks",
	} {
		if got != want {
			t.Errorf("got %#v, want %#v", got, want)
		}
	}
}
