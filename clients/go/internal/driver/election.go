package main

import (
	"context"
	"fmt"
	"time"

	"ticketing"
)

// errWork has a kind that a shutdown causes too.
var errWork = fmt.Errorf("the work failed: %w", ticketing.ErrClosed)

// A term is one run of an election's work.
type term struct {
	work   context.Context
	token  uint64
	result chan error
}

func lead(ctx context.Context, c *call, broker *ticketing.Broker) error {
	terms := make(chan *term, 1)
	objects.Store(c.ID, terms)
	return broker.Lead(ctx, c.Key, func(work context.Context, ticket *ticketing.Ticket) error {
		if c.Drains == "when_stopped" {
			<-work.Done()
		}
		if c.Drains != "" {
			limit, cancel := context.WithTimeout(context.Background(), 200*time.Second)
			broker.Drain(limit)
			cancel()
		}
		t := &term{work, ticket.Token(), make(chan error, 1)}
		terms <- t
		return <-t.result
	}, ticketing.Lease(c.Lease.duration()))
}

func runOnElection(ctx watchedContext, c *call) (object, error) {
	switch {
	case c.Do == "term":
		ctx.started()
		t := <-get[chan *term](c.Lead)
		objects.Store(c.ID, t)
		return object{"token": fmt.Sprint(t.token)}, nil
	case c.Do == "wait_stop":
		ctx.started()
		<-get[*term](c.Term).work.Done()
	case c.Fail:
		get[*term](c.Term).result <- errWork
	default:
		get[*term](c.Term).result <- nil
	}
	return nil, nil
}
