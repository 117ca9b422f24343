package fencing_test

import (
	"cmp"
	"context"
	"database/sql"
	"database/sql/driver"
	"errors"
	"strings"
	"testing"

	"ticketing"
	"ticketing/fencing"
	"ticketing/ticketingtest"
)

// A fakeTx has the shape of a pgx.Tx on an empty marks table. tests/libraries/go/test_fencing.py uses the real drivers.
type fakeTx struct {
	ending  string
	failure error
}

func (tx *fakeTx) QueryRow(context.Context, string, ...any) *fakeTx { return tx }
func (tx *fakeTx) Exec(context.Context, string, ...any) (*fakeTx, error) {
	if tx.ending != "" {
		return tx, sql.ErrTxDone
	}
	return tx, tx.failure
}

func (tx *fakeTx) RowsAffected() int64            { return 1 }
func (tx *fakeTx) Scan(...any) error              { return nil }
func (tx *fakeTx) Commit(context.Context) error   { return tx.end("commit") }
func (tx *fakeTx) Rollback(context.Context) error { return tx.end("rollback") }

func (tx *fakeTx) end(how string) error {
	if tx.ending != "" {
		return sql.ErrTxDone
	}
	tx.ending = how
	return nil
}

// sell runs work under a ticket that needs no node, and returns how the transaction ended.
func sell(t *testing.T, work func(context.Context, *fakeTx, *ticketing.Ticket) error) (string, error) {
	ticket, tx := ticketingtest.NewTicket(t, "seat", 7), new(fakeTx)
	lock := func(context.Context) (*ticketing.Ticket, error) { return ticket, nil }
	err := fencing.Transaction(t.Context(), lock, func(context.Context) (*fakeTx, error) { return tx, nil }, work)
	if ticket.Held() {
		t.Error("the ticket was not released")
	}
	return tx.ending, err
}

func TestATestsTicketCommitsUnlessItIsLost(t *testing.T) {
	ending, err := sell(t, func(context.Context, *fakeTx, *ticketing.Ticket) error { return nil })
	if ending != "commit" || err != nil {
		t.Errorf("while held: %s, %v", ending, err)
	}
	ending, err = sell(t, func(_ context.Context, _ *fakeTx, ticket *ticketing.Ticket) error {
		ticketingtest.Lose(t, ticket)
		return nil
	})
	if ending != "rollback" || !errors.Is(err, ticketing.ErrLeaseLost) {
		t.Errorf("after a loss: %s, %v", ending, err)
	}
}

func TestAnEarlyRollbackFailsAndKeepsTheFunctionsError(t *testing.T) {
	for _, own := range []error{nil, sql.ErrTxDone, errors.New("sold out")} {
		_, err := sell(t, func(ctx context.Context, tx *fakeTx, _ *ticketing.Ticket) error {
			tx.Rollback(ctx)
			return own
		})
		if !errors.Is(err, cmp.Or(own, sql.ErrTxDone)) || own != nil && err != own {
			t.Errorf("work returned %v: got %v", own, err)
		}
	}
}

func TestABadConnectionAfterTheFunctionNamesOpenRows(t *testing.T) {
	ending, err := sell(t, func(_ context.Context, tx *fakeTx, _ *ticketing.Ticket) error {
		tx.failure = driver.ErrBadConn
		return nil
	})
	if ending != "rollback" || !errors.Is(err, driver.ErrBadConn) || !strings.Contains(err.Error(), "close all rows") {
		t.Errorf("%s, %v", ending, err)
	}
}

func TestACancelledStatementKeepsTheDriversError(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	lock := func(context.Context) (*ticketing.Ticket, error) { return ticketingtest.NewTicket(t, "seat", 7), nil }
	begin := func(context.Context) (*fakeTx, error) { return new(fakeTx), nil }
	err := fencing.Transaction(ctx, lock, begin, func(context.Context, *fakeTx, *ticketing.Ticket) error {
		cancel()
		return driver.ErrBadConn
	})
	if err != driver.ErrBadConn {
		t.Errorf("got %v", err)
	}
}

func TestMySQLRefusesAFunctionBeforeItLocks(t *testing.T) {
	begin := func(context.Context) (*sql.Tx, error) { return nil, sql.ErrConnDone }
	err := fencing.Transaction[*sql.Tx, *ticketing.Ticket](t.Context(), nil, begin, nil, fencing.MySQL())
	if err == nil || !strings.Contains(err.Error(), "pass a *sql.DB") {
		t.Errorf("got %v", err)
	}
}

func TestAPlaceholderDatabaseServesATestOfARefusal(t *testing.T) {
	refuse := func(context.Context) (*ticketing.Ticket, error) { return nil, ticketing.ErrTimeout }
	err := fencing.Transaction[*sql.Tx, *ticketing.Ticket](t.Context(), refuse, new(sql.DB), nil)
	if !errors.Is(err, ticketing.ErrTimeout) {
		t.Errorf("got %v", err)
	}
}
