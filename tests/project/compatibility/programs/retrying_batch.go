// The jobs of a batch share a semaphore. Each has a few tries, and so needs every try to last its wait.
package main

import (
	"context"
	"errors"
	"log"
	"sync"
	"time"

	"ticketing"
)

const wait = 2 * time.Second

func run(broker *ticketing.Broker) {
	work := func(context.Context, *ticketing.Ticket) error { time.Sleep(100 * time.Millisecond); return nil }
	for {
		began := time.Now()
		err := broker.WithLock(context.Background(), "exports", work, ticketing.Semaphore(30), ticketing.MaxWait(wait))
		switch took := time.Since(began); {
		case err == nil:
			return
		case errors.Is(err, ticketing.ErrUnavailable): // The machine has stalled.
		case !errors.Is(err, ticketing.ErrTimeout) || took < wait*9/10:
			log.Fatalf("a try ended after %v: %v", took, err)
		}
	}
}

func main() {
	broker, err := ticketing.FromConfig("")
	if err != nil {
		log.Fatal(err)
	}
	var jobs sync.WaitGroup
	for number := range 3000 {
		jobs.Add(1)
		time.AfterFunc(time.Duration(number)*time.Second/1500, func() { run(broker); jobs.Done() })
	}
	jobs.Wait()
}
