// A box office: every replica sells seats, and the elected one keeps the sales report. See ../README.md.
package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log"
	"net"
	"net/http"
	"os"
	"os/signal"
	"strconv"
	"syscall"
	"time"

	"ticketing"
)

var (
	port       = setting("PORT", 8080)
	lease      = ticketing.Lease(time.Duration(setting("LEASE_SECONDS", 5)) * time.Second)
	drainTime  = time.Duration(setting("DRAIN_SECONDS", 20)) * time.Second
	payment    = time.Duration(setting("PAYMENT_MS", 200)) * time.Millisecond
	reportFile = cmp.Or(os.Getenv("REPORT_FILE"), "report.txt")
)

func setting(name string, fallback int) int {
	value, err := strconv.Atoi(cmp.Or(os.Getenv(name), strconv.Itoa(fallback)))
	if err != nil {
		log.Fatalf("cannot use %s=%q: set it to a whole number", name, os.Getenv(name))
	}
	return value
}

func main() {
	// The handler stays installed until the exit, so that a second signal cannot cut the shutdown short.
	signalled, _ := signal.NotifyContext(context.Background(), syscall.SIGTERM, os.Interrupt)
	// log.Fatal skips deferred calls, so they are all in run.
	if err := run(signalled); err != nil {
		log.Fatal(err)
	}
	fmt.Println("stopped")
}

func run(signalled context.Context) error {
	broker, err := ticketing.FromConfig("")
	if err != nil {
		return err
	}
	defer broker.Close()

	listener, err := net.Listen("tcp", fmt.Sprint("127.0.0.1:", port))
	if err != nil {
		return err
	}
	routes := http.NewServeMux()
	routes.Handle("POST /seats/{seat}", sellSeat(broker))
	// Shutdown waits for a connection that has not sent its first request, so that wait must be short.
	server := &http.Server{Handler: routes, ReadHeaderTimeout: 2 * time.Second}
	fmt.Println("listening on", listener.Addr())

	// The service stops on a signal, or when the server or the election fails.
	stopping, stop := context.WithCancel(signalled)
	defer stop()
	results := make(chan error, 3)
	go func() { results <- except(http.ErrServerClosed, server.Serve(listener)); stop() }()
	go func() { results <- keepReport(broker); stop() }()
	<-stopping.Done()

	// The signal's context has ended, so the shutdown needs its own.
	ctx, cancel := context.WithTimeout(context.Background(), drainTime)
	defer cancel()
	// Both start now: the server waits for its requests, and the drain ends those that wait for a seat.
	go func() { results <- server.Shutdown(ctx) }()
	// In an outage the keys expire by themselves, and the broker has logged that.
	if err := except(ticketing.ErrUnavailable, broker.Drain(ctx)); err != nil {
		return err // The leases are no longer extended, so the remaining work must not go on.
	}
	return errors.Join(<-results, <-results, <-results)
}

func except(expected, err error) error {
	if errors.Is(err, expected) {
		return nil
	}
	return err
}

func sellSeat(broker *ticketing.Broker) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		seat, err := strconv.ParseUint(r.PathValue("seat"), 10, 32) // "017" and "17" must lock the same key.
		if err != nil {
			http.Error(w, "That is not a seat. Send its number.", http.StatusBadRequest)
			return
		}
		token, err := sell(r.Context(), broker, seat)
		if err != nil {
			status := ticketing.HTTPStatus(err)
			http.Error(w, http.StatusText(status), status)
			return
		}
		fmt.Fprint(w, token)
	}
}

func sell(request context.Context, broker *ticketing.Broker, seat uint64) (token uint64, err error) {
	key := fmt.Sprintf("seat/%d", seat)
	// The request's context takes a buyer who disconnects out of the queue.
	// In a rush, buyers beyond the limit get a timeout at once, and do not slow the others down.
	ticket, err := broker.Lock(request, key, ticketing.MaxWait(10*time.Second), ticketing.MaxWaiting(10), lease)
	if err != nil {
		return 0, err
	}
	defer ticket.ReleaseNoWait() // A completed sale stands, even if the release fails.
	fmt.Println("selling seat", seat, "with token", ticket.Token())
	select {
	case <-ticket.Context().Done(): // The broker could not extend the lease.
		return 0, ticket.Err()
	case <-time.After(payment):
		// This stands for the sale. A real one stores its fencing token before it reads the seat, and writes only while
		// that token is still the highest, as fencing.Transaction does. A payment needs an idempotency key instead.
	}
	fmt.Println("sold seat", seat)
	return ticket.Token(), nil
}

func keepReport(broker *ticketing.Broker) error {
	err := broker.Lead(context.Background(), "report", func(ctx context.Context, ticket *ticketing.Ticket) error {
		fmt.Println("leading with token", ticket.Token())
		defer fmt.Println("stopped leading")
		<-ctx.Done() // Do the leader's work until here.
		if err := ticket.Err(); err != nil {
			return err // The lease is lost, so a successor may have a newer report.
		}
		// A drain keeps the key held until this function returns. The save must not use ctx, which has ended.
		return saveReport(ticket.Token())
	}, lease)
	if errors.Is(err, ticketing.ErrClosed) {
		return errors.Unwrap(err) // This is the work's error, or nil after a clean stop.
	}
	return err
}

// saveReport stands for an upload. A real store records the election's fencing token before the leader reads, and
// accepts a write only while that token is still the highest.
func saveReport(token uint64) error {
	time.Sleep(time.Second)
	file, err := os.OpenFile(reportFile, os.O_APPEND|os.O_CREATE|os.O_WRONLY, 0o644)
	if err != nil {
		return err
	}
	_, err = fmt.Fprintln(file, "report by token", token)
	return errors.Join(err, file.Close())
}
