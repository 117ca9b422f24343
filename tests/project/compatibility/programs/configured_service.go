// A service that its variables configure needs no file, although it cannot enter HOME.
package main

import (
	"context"
	"log"
	"os"
	"syscall"
	"time"

	"ticketing"
)

func main() {
	home, err := os.MkdirTemp("", "home")
	check(err)
	check(os.Chmod(home, 0))
	defer os.Remove(home)
	if os.Getuid() == 0 {
		check(syscall.Seteuid(65534))
		defer syscall.Seteuid(0)
	}
	os.Unsetenv("TICKETING_CONFIG")
	os.Unsetenv("XDG_CONFIG_HOME")
	os.Setenv("HOME", home)
	os.Setenv("TICKETING_ADDRS", os.Getenv("ADDRESS"))
	os.Setenv("TICKETING_TOKEN", os.Getenv("CLIENT_TOKEN"))
	for _, tls := range []string{"off", ""} {
		os.Setenv("TICKETING_TLS", tls)
		broker, err := ticketing.FromConfig("")
		check(err)
		ticket, err := broker.Lock(context.Background(), "report", ticketing.MaxWait(time.Minute))
		check(err)
		check(ticket.Release(context.Background()))
		check(broker.Close())
	}
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
