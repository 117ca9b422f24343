// A handler answers 409 if its context has ended, and 500 for any other error.
package main

import (
	"context"
	"log"
	"os"
	"strconv"
	"sync"
	"time"

	"ticketing"
)

func buy(broker *ticketing.Broker) {
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	ticket, err := broker.Lock(ctx, "tickets")
	if err == nil {
		time.Sleep(100 * time.Millisecond)
		ticket.ReleaseNoWait()
	} else if ctx.Err() == nil {
		log.Fatal("a buyer got 500: ", err)
	}
}

// The argument is the number of buyers, of whom 1,500 arrive each second.
func main() {
	broker, err := ticketing.FromConfig("")
	if err != nil {
		log.Fatal(err)
	}
	if err := broker.WaitReady(context.Background()); err != nil {
		log.Fatal(err)
	}
	count, _ := strconv.Atoi(os.Args[1])
	var buyers sync.WaitGroup
	for number := range count {
		buyers.Add(1)
		time.AfterFunc(time.Duration(number)*time.Second/1500, func() { buy(broker); buyers.Done() })
	}
	buyers.Wait()
}
