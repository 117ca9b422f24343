// Package ticketing takes locks from a ticketing cluster: a lock service with a FIFO queue, leases and fencing tokens.
//
// A program creates one [Broker] and shares it. [Broker.WithLock] waits for a key, runs a function with its
// [Ticket], and releases it. The broker extends the lease meanwhile. If it cannot, the function's context ends, and
// the work must stop.
// A paused program can miss that signal, so pass [Ticket.Token] to the storage that the lock protects; the
// package fencing does this for PostgreSQL.
//
// Test code that takes locks with the package ticketingtest.
//
// Every method is safe for concurrent use. The nodes must run version 2.0 or later.
package ticketing

// The files named engine*.go make every decision and do no I/O. The Broker calls them under one mutex, from the
// callers' goroutines, from one goroutine for the timers, and from two for each connection.
