// A job on another continent locks a batch of free keys, each within a context's deadline.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"time"

	"ticketing"
)

const files = 10_000

func copyFile(broker *ticketing.Broker, file int) error {
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	work := func(context.Context, *ticketing.Ticket) error { return nil }
	return broker.WithLock(ctx, fmt.Sprint("file/", file), work, ticketing.MaxWait(2*time.Second))
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func main() {
	broker, err := ticketing.New(ticketing.Config{Addrs: []string{os.Getenv("DISTANT_ADDRESS")}, Token: os.Getenv("CLIENT_TOKEN")})
	check(err)
	defer broker.Close()
	check(broker.WaitReady(context.Background()))
	results := make(chan error)
	for file := range files {
		go func() { results <- copyFile(broker, file) }()
	}
	for range files {
		check(<-results)
	}
}
