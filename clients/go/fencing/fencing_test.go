package fencing

import (
	"database/sql"
	"go/build"
	"strings"
	"testing"
	"time"
)

// tests/libraries/go/test_fencing.py runs the SQL on PostgreSQL.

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

func TestBadArgumentsRunNoStatement(t *testing.T) {
	run := func(statement string, _ []any, _ ...any) error {
		t.Errorf("ran %s", statement)
		return nil
	}
	for name, err := range map[string]error{
		"a table with SQL":  advance(grant(1), []Option{Table("marks; DROP TABLE seats")}, run),
		"a table with a LF": advance(grant(1), []Option{Table("marks\n")}, run),
		"no idle time":      advance(grant(1), []Option{IdleTimeout(0)}, run),
		"a long idle time":  advance(grant(1), []Option{IdleTimeout(25 * time.Hour)}, run),
		"token 0":           advance(grant(0), nil, run),
		"a token too large": advance(grant(1<<62), nil, run),
	} {
		if err == nil {
			t.Errorf("%s was accepted", name)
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
