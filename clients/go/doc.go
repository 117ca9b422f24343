// Package ticketing takes locks from a ticketing cluster: a lock service with a FIFO queue, leases and fencing tokens.
//
// A program creates one [Broker] and shares it. [Broker.Lock] waits for a key and returns a [Ticket]. The broker
// extends the ticket's lease until [Ticket.Release]. If it cannot, [Ticket.Context] ends, and the work must stop.
// A paused program can miss that signal, so pass [Ticket.Token] to the storage that the lock protects; the
// package fencing does this for PostgreSQL.
//
// Every method is safe for concurrent use. The nodes must run version 0.2.0 or later.
package ticketing

// The files named engine*.go make every decision and do no I/O. The Broker calls them under one mutex, from the
// callers' goroutines, from one goroutine for the timers, and from two for each connection.
