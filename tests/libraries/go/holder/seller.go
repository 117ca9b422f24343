package main

import (
	"cmp"
	"context"
	"database/sql"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"

	"ticketing"
	"ticketing/fencing"
)

// This file is the seller that tests/fencing/contract/seller.py describes.

type event map[string]any

func report(name string, fields event, err error) {
	fields["event"] = name
	if err != nil {
		fields["error"], fields["status"] = err.Error(), ticketing.HTTPStatus(err)
	}
	if err == pgx.ErrTxClosed { // It means the same, but its text does not say so.
		fields["error"] = sql.ErrTxDone.Error()
	}
	fmt.Println(string(must(json.Marshal(fields))))
}

// A sale is the context of one call. The test decides when it ends, and with which error.
type sale struct {
	context.Context
	done   chan struct{}
	err    error
	steps  chan command
	ticket atomic.Pointer[ticketing.Ticket]
}

func (s *sale) Done() <-chan struct{} { return s.done }

func (s *sale) Err() error {
	select {
	case <-s.done:
		return s.err
	default:
		return nil
	}
}

func serve() {
	var (
		brokers = map[string]*ticketing.Broker{}
		opened  command
		db      *database
		outer   *transaction
		current *sale
	)
	for input := json.NewDecoder(os.Stdin); input.More(); {
		var c command
		must(0, input.Decode(&c))
		var value sql.NullString
		var err error
		switch c.Do {
		case "open":
			if db != nil {
				db.close()
			}
			if brokers[c.Config] == nil {
				brokers[c.Config] = must(ticketing.FromConfig(c.Config))
			}
			opened, db = c, open(c)
		case "query":
			var tx *transaction
			if tx, err = db.begin(); err == nil {
				err = errors.Join(tx.scan(c.SQL, &value), tx.commit())
			}
		case "write":
			err = db.write(c.SQL)
		case "outer_begin":
			outer = must(db.begin())
			err = outer.exec(ctx, c.SQL)
		case "outer_commit":
			err, outer = outer.commit(), nil
		case "interrupt":
			current.err = map[string]error{"cancel": context.Canceled, "timeout": context.DeadlineExceeded}[c.How]
			close(current.done)
		case "extend":
			current.ticket.Load().Extend(ctx, time.Second)
		case "sell":
			current = &sale{Context: ctx, done: make(chan struct{}), steps: make(chan command, 8)}
			handle := db.handle
			if outer != nil {
				handle = outer.handle
			}
			go current.run(brokers[opened.Config], db.block, handle, c)
			continue
		default:
			current.steps <- c
			continue
		}
		report("ok", event{"value": value.String}, err)
	}
}

func (s *sale) run(broker *ticketing.Broker, block block, handle any, c command) {
	defer func() {
		if problem := recover(); problem != nil {
			report("ended", event{}, fmt.Errorf("panic: %v", problem))
		}
	}()
	lease := time.Duration(cmp.Or(c.LeaseMS, 250_000)) * time.Millisecond
	terms := []ticketing.Option{ticketing.Lease(lease), ticketing.MaxWait(time.Minute)}
	if c.Shared {
		terms = append(terms, ticketing.Shared())
	} else if c.Limit > 0 {
		terms = append(terms, ticketing.Semaphore(c.Limit), ticketing.Weight(cmp.Or(c.Weight, 1)))
	}
	report("ended", event{}, block(s, fencing.LockAll(broker, c.Keys, terms...), handle, c.options()))
}

// A block calls fencing.Transaction with one driver's type of transaction.
type block func(*sale, fencing.Locker[*ticketing.Ticket], any, []fencing.Option) error

func blockOf[Tx any](wrap func(Tx) *transaction) block {
	return func(s *sale, lock fencing.Locker[*ticketing.Ticket], db any, options []fencing.Option) error {
		return fencing.Transaction(s, lock, db, func(ctx context.Context, tx Tx, ticket *ticketing.Ticket) error {
			s.ticket.Store(ticket)
			report("working", event{"token": fmt.Sprint(ticket.Token())}, nil)
			return s.work(ctx, wrap(tx))
		}, options...)
	}
}

func (s *sale) work(ctx context.Context, tx *transaction) (err error) {
	for {
		step := <-s.steps
		switch step.Do {
		case "return":
			return nil
		case "fail":
			return errors.New("sold out")
		case "panic":
			panic("sold out")
		case "commit":
			err = tx.commit()
		case "rollback":
			err = tx.rollback()
		case "sql":
			if err = tx.exec(ctx, step.SQL); fromPq(err) {
				err = errors.Join(err, ctx.Err()) // The guide leaves this check to the program.
			}
		}
		if err != nil && !step.Swallow {
			return err
		}
		report("ran", event{}, nil)
	}
}
