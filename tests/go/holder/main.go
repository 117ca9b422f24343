// A lock holder that fences its transactions, for test_fencing.py. Its arguments are "sql" or "pgx", and a
// PostgreSQL URL. It answers each JSON command with one line.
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

	"ticketing"
	"ticketing/fencing"
)

type command struct {
	Do, Table string
	Keys      []string
	Limit     int
	Shared    bool
	IdleMS    int `json:"idle_ms"`
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

var ctx = context.Background()

// begin starts a transaction and fences it.
func begin(ticket *ticketing.Ticket, options []fencing.Option) (commit func() error, err error) {
	if os.Args[1] == "pgx" {
		tx := must(must(pgx.Connect(ctx, os.Args[2])).Begin(ctx))
		if err = fencing.AdvancePgx(ctx, tx, ticket, options...); err != nil {
			tx.Rollback(ctx)
		}
		return func() error { return tx.Commit(ctx) }, err
	}
	tx := must(must(sql.Open("pgx", os.Args[2])).Begin())
	if err = fencing.Advance(ctx, tx, ticket, options...); err != nil {
		tx.Rollback()
	}
	return tx.Commit, err
}

func main() {
	broker := must(ticketing.FromConfig(""))
	defer broker.Close()
	var ticket *ticketing.Ticket
	var commit func() error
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
		case "begin":
			commit, err = begin(ticket, options)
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
