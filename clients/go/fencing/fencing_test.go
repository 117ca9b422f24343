package fencing

import (
	"context"
	"database/sql"
	"go/build"
	"slices"
	"strings"
	"testing"
	"time"
)

// tests/libraries/go/test_fencing.py runs the SQL on real databases.

type grant uint64

func (grant) Keys() []string    { return []string{"key"} }
func (g grant) Token() uint64   { return uint64(g) }
func (grant) Slot() (int, bool) { return 0, false }
func (grant) Shared() bool      { return false }

func TestOnlyATransactionIsAccepted(t *testing.T) {
	for _, notOne := range []any{nil, "tx", new(sql.DB), new(sql.Conn), (*sql.Tx)(nil), &struct{ Statement *sql.Stmt }{}} {
		if err := Advance(t.Context(), notOne, grant(1)); err == nil || !strings.Contains(err.Error(), "not an open transaction") {
			t.Errorf("%T: got %v", notOne, err)
		}
	}
}

// An unusedTx fails the test at its first statement.
type unusedTx struct{ t *testing.T }

func (unusedTx) Commit() error { return nil }

func (tx unusedTx) QueryRowContext(_ context.Context, statement string, _ ...any) *sql.Row {
	tx.t.Fatalf("ran %s", statement)
	return nil
}

func (tx unusedTx) ExecContext(_ context.Context, statement string, _ ...any) (sql.Result, error) {
	tx.t.Errorf("ran %s", statement)
	return nil, sql.ErrTxDone
}

func TestBadArgumentsRunNoStatement(t *testing.T) {
	advance := func(g grant, options ...Option) error { return Advance(t.Context(), unusedTx{t}, g, options...) }
	for name, err := range map[string]error{
		"a table with SQL":      advance(grant(1), Table("marks; DROP TABLE seats")),
		"a table with a LF":     advance(grant(1), Table("marks\n")),
		"no idle time":          advance(grant(1), IdleTimeout(0)),
		"a long idle time":      advance(grant(1), IdleTimeout(25*time.Hour)),
		"token 0 on MySQL":      advance(grant(0), MySQL()),
		"an idle time on MySQL": advance(grant(1), MySQL(), IdleTimeout(time.Second)),
		"token 0":               advance(grant(0)),
		"a token too large":     advance(grant(1 << 62)),
	} {
		if err == nil {
			t.Errorf("%s was accepted", name)
		}
	}
}

// A permit describes a semaphore's ticket without its Slots.
type permit struct{ grant }

func (permit) Slot() (int, bool) { return 2, true }

type weighted struct {
	permit
	slots []int
}

func (w weighted) Slots() []int { return w.slots }

func TestEachSlotHasAMarkInTheOrderOfText(t *testing.T) {
	keys, err := markKeys(weighted{permit{7}, []int{2, 9, 10}})
	if want := []string{"key 10", "key 2", "key 9"}; err != nil || !slices.Equal(keys, want) {
		t.Errorf("got %q and %v, want %q", keys, err, want)
	}
}

// A scriptRecorder keeps the last script.
type scriptRecorder struct {
	runner
	script string
}

func (r *scriptRecorder) exec(_ context.Context, script string) (int64, error) {
	r.script = script
	return 0, nil
}

// PostgreSQL's time to plan a statement grows with the square of its subqueries.
func TestMoreSlotsNeedNoMoreSubqueries(t *testing.T) {
	subqueries := func(keys ...string) int {
		recorder := new(scriptRecorder)
		m := postgresMarks{marks{runner: recorder, grant: permit{7}, keys: keys, token: 7}}
		if _, err := m.advanceAndGuard(t.Context()); err != nil {
			t.Fatal(err)
		}
		return strings.Count(recorder.script, "SELECT")
	}
	if one, three := subqueries("key 0"), subqueries("key 0", "key 1", "key 2"); one == 0 || three != one {
		t.Errorf("one slot has %d, and three slots have %d", one, three)
	}
}

func TestAPermitThatMayLackSlotsIsRefused(t *testing.T) {
	for _, g := range []Grant{permit{7}, weighted{permit{7}, nil}, weighted{permit{7}, []int{9, 10}}} {
		if keys, err := markKeys(g); err == nil {
			t.Errorf("%T: got %q", g, keys)
		}
	}
}

// A program that imports only this package has no other module in its go.sum, so a new import would break its build.
func TestThePackageImportsOnlyTheStandardLibrary(t *testing.T) {
	own, err := build.ImportDir(".", 0)
	if err != nil {
		t.Fatal(err)
	}
	for _, path := range own.Imports {
		if first, _, _ := strings.Cut(path, "/"); first == "ticketing" || strings.Contains(first, ".") {
			t.Errorf("it imports %s", path)
		}
	}
}
