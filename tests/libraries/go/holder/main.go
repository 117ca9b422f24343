// A holder that fences transactions of its own, for test_fencing.py. Its arguments are a driver of drivers.go and a
// database URL. It answers each JSON command with one line. Without arguments, it is the program of seller.go.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"os"
	"time"

	"ticketing/fencing"
)

type command struct {
	Do, Table           string
	SQL, How            string
	Driver, URL, Config string
	Swallow, PgBouncer  bool
	Keys                []string
	Limit, Weight       int
	Shared, MySQL       bool
	IdleMS              *int   `json:"idle_ms"`
	LeaseMS             int    `json:"lease_ms"`
	Token               uint64 `json:",string"`
	Slot                *int
	Slots               []int
}

func (c command) options() (options []fencing.Option) {
	if c.Table != "" {
		options = append(options, fencing.Table(c.Table))
	}
	if c.IdleMS != nil && *c.IdleMS == 0 {
		options = append(options, fencing.NoIdleTimeout())
	} else if c.IdleMS != nil {
		options = append(options, fencing.IdleTimeout(time.Duration(*c.IdleMS)*time.Millisecond))
	}
	if c.MySQL {
		options = append(options, fencing.MySQL())
	}
	return options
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

func (g describedGrant) Slots() []int { return g.c.Slots }

// These methods let a block use a describedGrant as its ticket.
func (g describedGrant) Err() error           { return nil }
func (g describedGrant) ReleaseNoWait() error { return nil }

func (g describedGrant) Do(ctx context.Context, work func(context.Context, describedGrant) error) error {
	return work(ctx, g)
}

// A query reads one value in a block, with one driver's type of transaction.
type query func(db any, ticket describedGrant, sql string, options []fencing.Option) (string, error)

func queryOf[Tx any](wrap func(Tx) *transaction) query {
	return func(db any, ticket describedGrant, sql string, options []fencing.Option) (value string, err error) {
		lock := func(context.Context) (describedGrant, error) { return ticket, nil }
		err = fencing.Transaction(ctx, lock, db, func(_ context.Context, tx Tx, _ describedGrant) error {
			return wrap(tx).scan(sql, &value)
		}, options...)
		return value, err
	}
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

var ctx = context.Background()

func main() {
	if len(os.Args) == 1 {
		serve()
		return
	}
	var ticket describedGrant
	var own *transaction
	db := open(command{Driver: os.Args[1], URL: os.Args[2]})
	for input := json.NewDecoder(os.Stdin); input.More(); {
		var c command
		err := input.Decode(&c)
		options := c.options()
		var answer any = "ok"
		switch c.Do {
		case "schema":
			answer, err = fencing.Schema(options...)
		case "describe":
			ticket = describedGrant{c}
		case "without a transaction":
			err = fencing.Advance(ctx, db.handle, ticket, options...)
		case "begin":
			if own = must(db.begin()); c.SQL != "" {
				must(0, own.exec(ctx, c.SQL))
				break
			}
			fallthrough
		case "advance":
			if err = fencing.Advance(ctx, own.tx, ticket, options...); err != nil {
				own.rollback()
			}
		case "block":
			answer, err = db.query(db.handle, ticket, c.SQL, options)
		case "read":
			var value string
			err = own.scan(c.SQL, &value)
			answer = value
		case "commit":
			err = own.commit()
		}
		if stale, ok := errors.AsType[*fencing.StaleTokenError](err); ok {
			answer = fmt.Sprintf("stale %s %d", stale.Key, stale.Mark)
		} else if err != nil {
			answer = fmt.Sprintf("error %q", err)
		}
		fmt.Println(answer)
	}
}
