package main

import (
	"context"
	"fmt"

	"ticketing"
)

// A job is one call of Once.
type job struct {
	result chan error // for its work to return
	ended  chan error // from the call
}

// once returns when the work has started, or when the call has ended without it.
func once(ctx context.Context, c *call, broker *ticketing.Broker) (object, error) {
	var options []ticketing.Option
	if c.Lease != nil {
		options = append(options, ticketing.Lease(c.Lease.duration()))
	}
	j, started := job{make(chan error, 1), make(chan error, 1)}, make(chan uint64)
	objects.Store(c.ID, j)
	go func() {
		worked := false
		ran, err := broker.Once(ctx, c.Key, c.Hold.duration(), func(_ context.Context, ticket *ticketing.Ticket) error {
			worked = true
			started <- ticket.Token()
			return <-j.result
		}, options...)
		if ran != worked {
			err = fmt.Errorf("the call returned %v, and should have returned %v", ran, worked)
		}
		j.ended <- err
	}()
	select {
	case token := <-started:
		return object{"ran": true, "token": fmt.Sprint(token)}, nil
	case err := <-j.ended:
		return object{"ran": false}, err
	}
}

func endOnce(c *call) error {
	j := get[job](c.Once)
	if c.Fail {
		j.result <- errWork
	}
	close(j.result)
	return <-j.ended
}
