package ticketing_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"time"

	"ticketing"
)

func ExampleBroker_Lock() {
	broker, err := ticketing.FromConfig("")
	if err != nil {
		log.Fatal(err)
	}
	defer broker.Close()

	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	ticket, err := broker.Lock(ctx, "seat/12", ticketing.Lease(10*time.Second))
	if err != nil {
		log.Fatal(err)
	}
	// Give the work ticket.Context() and ticket.Token().
	fmt.Println("holding", ticket.Key())
	fmt.Println("release error:", ticket.Release(ctx))
	// Output:
	// holding seat/12
	// release error: <nil>
}

func Example() {
	broker, err := ticketing.FromConfig("")
	if err != nil {
		log.Fatal(err)
	}
	defer broker.Close()

	err = broker.WithLock(context.Background(), "encoders", func(ctx context.Context, ticket *ticketing.Ticket) error {
		slot, _ := ticket.Slot()
		fmt.Println("using encoder", slot)
		return nil
	}, ticketing.Semaphore(4), ticketing.MaxWait(time.Minute))
	if err != nil {
		log.Fatal(err)
	}
	// Output: using encoder 0
}

func ExampleWeight() {
	broker, err := ticketing.FromConfig("")
	if err != nil {
		log.Fatal(err)
	}
	defer broker.Close()

	err = broker.WithLock(context.Background(), "gpu", func(ctx context.Context, ticket *ticketing.Ticket) error {
		fmt.Println("training on", ticket.Slots())
		return nil
	}, ticketing.Semaphore(8), ticketing.Weight(3))
	if err != nil {
		log.Fatal(err)
	}
	// Output: training on [0 1 2]
}

func ExampleBroker_TryLock() {
	broker, err := ticketing.FromConfig("")
	if err != nil {
		log.Fatal(err)
	}
	defer broker.Close()

	ctx := context.Background()
	for range 2 {
		ticket, err := broker.TryLock(ctx, "report")
		if errors.Is(err, ticketing.ErrTimeout) && !errors.Is(err, ticketing.ErrUnavailable) {
			fmt.Println("somebody else is writing the report")
			continue
		} else if err != nil {
			log.Fatal(err)
		}
		defer ticket.Release(ctx)
		fmt.Println("writing the report")
	}
	// Output:
	// writing the report
	// somebody else is writing the report
}

func ExampleBroker_Lead() {
	broker, err := ticketing.FromConfig("")
	if err != nil {
		log.Fatal(err)
	}
	defer broker.Close()

	ctx, stop := context.WithCancel(context.Background())
	stopped := make(chan error)
	go func() {
		stopped <- broker.Lead(ctx, "scheduler", func(ctx context.Context, _ *ticketing.Ticket) error {
			<-ctx.Done() // The leader's work runs until here.
			return nil
		}, ticketing.Note("10.0.3.7:8080"))
	}()

	for state, err := range broker.Watch(ctx, "scheduler") {
		if err != nil {
			log.Fatal(err)
		}
		if len(state.Holders) > 0 {
			fmt.Println("the leader is at", state.Holders[0].Note)
			break
		}
	}
	stop()
	<-stopped
	// Output: the leader is at 10.0.3.7:8080
}

func ExampleBroker_Adopt() {
	broker, err := ticketing.FromConfig("")
	if err != nil {
		log.Fatal(err)
	}
	defer broker.Close()

	ctx := context.Background()
	ticket, err := broker.Lock(ctx, "import")
	if err != nil {
		log.Fatal(err)
	}
	ticket.Detach()

	// Another program can do this with the key and the token.
	adopted, err := broker.Adopt(ctx, ticket.Key(), ticket.Token())
	if err != nil {
		log.Fatal(err)
	}
	defer adopted.Release(ctx)
	fmt.Println("same token:", adopted.Token() == ticket.Token())
	// Output: same token: true
}
