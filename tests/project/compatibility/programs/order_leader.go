// A leader waits for an order's lock with its own context, and wraps every error. A deploy is no failure.
package main

import (
	"context"
	"errors"
	"fmt"
	"log"

	"ticketing"
)

func connect() *ticketing.Broker {
	broker, err := ticketing.FromConfig("")
	if err != nil {
		log.Fatal(err)
	}
	return broker
}

func main() {
	ctx, other := context.Background(), connect()
	if _, err := other.Lock(ctx, "order"); err != nil {
		log.Fatal(err)
	}
	awaitWaiters := func(count int) {
		for {
			if state, err := other.Inspect(ctx, "order"); err == nil && state.Waiting == count {
				return
			}
		}
	}
	for range 30 { // The stop and the lock call's failure race.
		broker, ended := connect(), make(chan error)
		awaitWaiters(0)
		go func() {
			ended <- broker.Lead(ctx, "orders", func(term context.Context, _ *ticketing.Ticket) error {
				_, err := broker.Lock(term, "order")
				return fmt.Errorf("cannot process the order: %w", err)
			})
		}()
		awaitWaiters(1)
		broker.Drain(ctx)
		if err := <-ended; !errors.Is(err, ticketing.ErrClosed) || errors.Unwrap(err) != nil {
			log.Fatal("the deploy failed the leader: ", err)
		}
	}
}
