package main

import (
	"context"
	"database/sql"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"gorm.io/driver/postgres"
	"gorm.io/gorm"
	"gorm.io/gorm/logger"

	"ticketing"
	"ticketing/fencing"
)

// A shop is one way to reach the database. tests/support/fenced_sales.py describes the commands that it obeys.
type shop[Tx any] struct {
	db   any
	exec func(Tx, string) error
	// nest begins a transaction, and returns what a program would then mistakenly pass as its database.
	nest func() (tx Tx, db any, commit func() error)
}

func sell(broker *ticketing.Broker, driver string) {
	execSQL := func(tx *sql.Tx, statement string) error { _, err := tx.Exec(statement); return err }
	execPgx := func(tx pgx.Tx, statement string) error { _, err := tx.Exec(ctx, statement); return err }
	pool := must(sql.Open("pgx", ""))
	nestSQL := func() (*sql.Tx, any, func() error) { tx := must(pool.Begin()); return tx, tx, tx.Commit }
	switch driver {
	case "sql":
		shop[*sql.Tx]{pool, execSQL, nestSQL}.run(broker)
	case "sql-func":
		shop[*sql.Tx]{func(ctx context.Context) (*sql.Tx, error) {
			return pool.BeginTx(ctx, &sql.TxOptions{Isolation: sql.LevelSerializable})
		}, execSQL, nestSQL}.run(broker)
	case "sql-conn":
		conn := must(pool.Conn(ctx))
		shop[*sql.Tx]{conn, execSQL, func() (*sql.Tx, any, func() error) {
			tx := must(conn.BeginTx(ctx, nil))
			return tx, conn, tx.Commit
		}}.run(broker)
	case "pgx":
		conn := must(pgx.Connect(ctx, ""))
		shop[pgx.Tx]{conn, execPgx, func() (pgx.Tx, any, func() error) {
			tx := must(conn.Begin(ctx))
			return tx, conn, func() error { return tx.Commit(ctx) }
		}}.run(broker)
	case "pgxpool":
		pool := must(pgxpool.New(ctx, ""))
		shop[pgx.Tx]{pool, execPgx, func() (pgx.Tx, any, func() error) {
			conn := must(pool.Acquire(ctx))
			tx := must(conn.Begin(ctx))
			return tx, conn, func() error { defer conn.Release(); return tx.Commit(ctx) }
		}}.run(broker)
	case "gorm":
		db := must(gorm.Open(postgres.New(postgres.Config{Conn: pool}), &gorm.Config{Logger: logger.Discard}))
		exec := func(tx *gorm.DB, statement string) error { return tx.Exec(statement).Error }
		shop[*gorm.DB]{db, exec, func() (*gorm.DB, any, func() error) {
			tx := db.Begin()
			return tx, tx, func() error { return tx.Commit().Error }
		}}.run(broker)
	}
}

func (s shop[Tx]) run(broker *ticketing.Broker) {
	steps, granted := make(chan command), make(chan *ticketing.Ticket, 1)
	var ticket *ticketing.Ticket
	cancel := func() {}
	for input := json.NewDecoder(os.Stdin); input.More(); {
		var c command
		must(0, input.Decode(&c))
		if len(granted) > 0 {
			ticket = <-granted
		}
		switch c.Do {
		case "sell":
			call, stop := context.WithCancel(ctx)
			cancel = stop
			go func() { report(s.sell(call, broker, s.db, c, steps, granted)) }()
		case "nest":
			tx, db, commit := s.nest()
			err := s.sell(ctx, broker, db, c, steps, granted)
			must(0, errors.Join(s.exec(tx, "INSERT INTO sales VALUES (0)"), commit()))
			report(err)
		case "intrude":
			var commit func() error
			err := fencing.Transaction(ctx, func(ctx context.Context) (*ticketing.Ticket, error) {
				var tx Tx
				tx, _, commit = s.nest()
				must(0, s.exec(tx, "INSERT INTO sales VALUES (0)"))
				return broker.LockAll(ctx, c.Keys, ticketing.Lease(250*time.Second))
			}, s.db, func(context.Context, Tx, *ticketing.Ticket) error { return nil })
			must(0, commit())
			report(err)
		case "cancel":
			cancel()
			fmt.Println("ok")
		case "extend":
			ticket.Extend(ctx, time.Second)
			fmt.Println("ok")
		default:
			steps <- c
		}
	}
}

func (s shop[Tx]) sell(
	call context.Context, broker *ticketing.Broker, db any, c command, steps <-chan command, granted chan<- *ticketing.Ticket,
) (err error) {
	defer func() {
		if problem := recover(); problem != nil {
			err = fmt.Errorf("panic: %v", problem)
		}
	}()
	terms := []ticketing.Option{ticketing.Lease(250 * time.Second), ticketing.MaxWait(time.Minute)}
	if c.Limit > 0 {
		terms = append(terms, ticketing.Semaphore(c.Limit))
	}
	var options []fencing.Option
	if c.IdleMS > 0 {
		options = append(options, fencing.IdleTimeout(time.Duration(c.IdleMS)*time.Millisecond))
	}
	lock := fencing.LockAll(broker, c.Keys, terms...)
	return fencing.Transaction(call, lock, db, func(_ context.Context, tx Tx, ticket *ticketing.Ticket) error {
		if err := s.exec(tx, fmt.Sprintf("INSERT INTO sales VALUES (%d)", ticket.Token())); err != nil {
			return err
		}
		granted <- ticket
		fmt.Println("working", ticket.Token())
		for {
			switch step := <-steps; step.Do {
			case "return":
				return nil
			case "fail":
				return errors.New("sold out")
			case "panic":
				panic("sold out")
			default:
				s.exec(tx, step.SQL)
				fmt.Println("ok")
			}
		}
	}, options...)
}

func report(err error) {
	if err == nil {
		fmt.Println("committed")
	} else {
		fmt.Printf("%d %q\n", ticketing.HTTPStatus(err), err)
	}
}
