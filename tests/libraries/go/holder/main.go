// A holder that fences transactions of its own, for test_fencing.py. Its arguments are a driver of drivers.go and a
// PostgreSQL URL. It answers each JSON command with one line. Without arguments, it is the program of seller.go.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"os"

	"github.com/jackc/pgx/v5"

	"ticketing/fencing"
)

type command struct {
	Do, Table           string
	SQL, How            string
	Driver, URL, Config string
	Swallow, PgBouncer  bool
	Keys                []string
	Limit               int
	Shared              bool
	IdleMS              int    `json:"idle_ms"`
	Token               uint64 `json:",string"`
	Slot                *int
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

// Programs for 1.0.0 call this with a pgx.Tx, and rely on the compiler to infer the type arguments.
var _ = func(tx pgx.Tx) error { return fencing.AdvancePgx(ctx, tx, nil) }

func main() {
	if len(os.Args) == 1 {
		serve()
		return
	}
	var ticket fencing.Grant
	var own *transaction
	db := open(command{Driver: os.Args[1], URL: os.Args[2]})
	for input := json.NewDecoder(os.Stdin); input.More(); {
		c := command{Table: fencing.DefaultTable}
		err := input.Decode(&c)
		options := []fencing.Option{fencing.Table(c.Table)}
		var answer any = "ok"
		switch c.Do {
		case "schema":
			answer, err = fencing.Schema(options...)
		case "describe":
			ticket = describedGrant{c}
		case "without a transaction":
			err = fencing.Advance(ctx, db.handle, ticket, options...)
		case "begin":
			own = must(db.begin())
			if err = fencing.Advance(ctx, own.tx, ticket, options...); err != nil {
				own.rollback()
			}
		case "commit":
			err = own.commit()
		}
		if stale := new(*fencing.StaleTokenError); errors.As(err, stale) {
			answer = fmt.Sprintf("stale %s %d", (*stale).Key, (*stale).Mark)
		} else if err != nil {
			answer = fmt.Sprintf("error %q", err)
		}
		fmt.Println(answer)
	}
}
