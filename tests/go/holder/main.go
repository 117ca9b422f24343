// A lock holder that fences its transactions, for test_fencing.py. Its arguments are "sql", "pgx" or "gorm", and a
// PostgreSQL URL. It answers each JSON command with one line. With the argument "sell", it is the program of seller.go.
package main

import (
	"context"
	"database/sql"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"os"
	"time"

	"github.com/jackc/pgx/v5"
	_ "github.com/jackc/pgx/v5/stdlib"
	"gorm.io/driver/postgres"
	"gorm.io/gorm"

	"ticketing"
	"ticketing/fencing"
)

type command struct {
	Do, Table string
	SQL       string
	Keys      []string
	Limit     int
	Shared    bool
	IdleMS    int    `json:"idle_ms"`
	Token     uint64 `json:",string"`
	Slot      *int
}

// A describedGrant is the one that a "describe" command gives.
type describedGrant struct{ c command }

func (g describedGrant) Keys() []string { return g.c.Keys }
func (g describedGrant) Token() uint64  { return g.c.Token }
func (g describedGrant) Shared() bool   { return g.c.Shared }

func (g describedGrant) Slot() (int, bool) {
	if g.c.Slot == nil {
		return 0, false
	}
	return *g.c.Slot, true
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

var ctx = context.Background()

type beginner func() (tx any, commit, rollback func() error)

func connect(driver, url string) (pool any, begin beginner) {
	switch driver {
	case "pgx":
		conn := must(pgx.Connect(ctx, url))
		return conn, func() (any, func() error, func() error) {
			tx := must(conn.Begin(ctx))
			return tx, func() error { return tx.Commit(ctx) }, func() error { return tx.Rollback(ctx) }
		}
	case "gorm":
		// With this setting GORM has a transaction type of its own. The guide's example runs without it.
		db := must(gorm.Open(postgres.Open(url), &gorm.Config{PrepareStmt: true}))
		return db, func() (any, func() error, func() error) {
			tx := db.Begin()
			return tx, func() error { return tx.Commit().Error }, func() error { return tx.Rollback().Error }
		}
	}
	db := must(sql.Open("pgx", url))
	return db, func() (any, func() error, func() error) {
		tx := must(db.Begin())
		return tx, tx.Commit, tx.Rollback
	}
}

// Programs for 1.0.0 call this with a pgx.Tx, and rely on the compiler to infer the type arguments.
var _ = func(tx pgx.Tx) error { return fencing.AdvancePgx(ctx, tx, nil) }

func main() {
	broker := must(ticketing.FromConfig(""))
	defer broker.Close()
	if os.Args[1] == "sell" {
		sell(broker, os.Args[2])
		return
	}
	var ticket fencing.Grant
	var commit func() error
	pool, begin := connect(os.Args[1], os.Args[2])
	for input := json.NewDecoder(os.Stdin); input.More(); {
		c := command{Table: fencing.DefaultTable}
		err := input.Decode(&c)
		options := []fencing.Option{fencing.Table(c.Table)}
		if c.IdleMS > 0 {
			options = append(options, fencing.IdleTimeout(time.Duration(c.IdleMS)*time.Millisecond))
		}
		var answer any = "ok"
		switch c.Do {
		case "schema":
			answer, err = fencing.Schema(options...)
		case "lock":
			kind := ticketing.Lease(250 * time.Second)
			if c.Shared {
				kind = ticketing.Shared()
			} else if c.Limit > 0 {
				kind = ticketing.Semaphore(c.Limit)
			}
			ticket = must(broker.LockAll(ctx, c.Keys, kind))
			answer = ticket.Token()
		case "describe":
			ticket = describedGrant{c}
		case "without a transaction":
			err = fencing.Advance(ctx, pool, ticket, options...)
		case "begin":
			var tx any
			var rollback func() error
			tx, commit, rollback = begin()
			if err = fencing.Advance(ctx, tx, ticket, options...); err != nil {
				rollback()
			}
		case "commit":
			err = commit()
		}
		if stale := new(*fencing.StaleTokenError); errors.As(err, stale) {
			answer = fmt.Sprintf("stale %s %d", (*stale).Key, (*stale).Mark)
		} else if err != nil {
			answer = fmt.Sprintf("error %q", err)
		}
		fmt.Println(answer)
	}
}
