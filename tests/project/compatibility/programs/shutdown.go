// A scheduler writes a checkpoint under a second lock when it stops, and must learn if that fails.
package main

import (
	"context"
	"fmt"
	"log"
	"strings"

	"ticketing"
)

func main() {
	ctx := context.Background()
	broker, err := ticketing.FromConfig("")
	if err != nil {
		log.Fatal(err)
	}
	leading, ended, written := make(chan struct{}), make(chan error, 1), false
	go func() {
		ended <- broker.Lead(ctx, "scheduler", func(term context.Context, _ *ticketing.Ticket) error {
			close(leading)
			<-term.Done()
			checkpoint, err := broker.Lock(ctx, "checkpoint")
			if err != nil {
				return fmt.Errorf("no checkpoint: %w", err)
			}
			written = true
			return checkpoint.Release(ctx)
		})
	}()
	<-leading
	if err := broker.Drain(ctx); err != nil {
		log.Fatal(err)
	}
	if err := <-ended; !written && !strings.Contains(fmt.Sprint(err), "no checkpoint") {
		log.Fatal("the missing checkpoint looks like a clean stop: ", err)
	}
}
