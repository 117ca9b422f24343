// The benchmark's worker for Go. benchmarks/README.md describes its protocol.
package main

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

type settings struct {
	Client, Token string
	Addrs, Keys   []string
	CAFile        string `json:"ca_file"`
	LeaseMS       int    `json:"lease_ms"`
}

type command struct {
	Seconds float64
	Pairs   int64
	Callers [][]string
	operation
}

// An operation says what the callers repeat. The zero value is a pair of a plain lock.
type operation struct {
	Call          string
	Shared, Pool  bool
	Limit, Weight int
}

type result struct {
	Pairs     int64   `json:"pairs"`
	Seconds   float64 `json:"seconds"`
	P99       float64 `json:"p99_us"`
	HeapBytes uint64  `json:"heap_bytes"`
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func main() {
	var s settings
	check(json.Unmarshal([]byte(os.Args[1]), &s))
	newMutex := connect(s)
	var callers []mutex
	for _, key := range s.Keys {
		callers = append(callers, newMutex([]string{key}, operation{}))
	}
	pair(callers[0])
	fmt.Println("ready")
	for input := json.NewDecoder(os.Stdin); ; {
		var c command
		err := input.Decode(&c)
		if err == io.EOF {
			return
		}
		check(err)
		if c.Callers != nil {
			for _, m := range callers {
				if h, ok := m.(holder); ok {
					check(h.held.Unlock(context.Background()))
				}
			}
			callers = nil
			for _, keys := range c.Callers {
				callers = append(callers, newMutex(keys, c.operation))
			}
			fmt.Println("ready")
			continue
		}
		r := measure(callers, c)
		if c.Pairs > 0 {
			var memory runtime.MemStats
			runtime.GC()
			runtime.ReadMemStats(&memory)
			r.HeapBytes = memory.HeapAlloc
		}
		check(json.NewEncoder(os.Stdout).Encode(r))
	}
}

func pair(m mutex) (waited time.Duration) {
	began := time.Now()
	check(m.Lock(context.Background()))
	waited = time.Since(began)
	check(m.Unlock(context.Background()))
	return waited
}

func measure(callers []mutex, c command) result {
	began := time.Now()
	inTime := func() bool { return c.Pairs > 0 || time.Since(began).Seconds() < c.Seconds }
	var started, finished atomic.Int64
	var group sync.WaitGroup
	waits := make([][]time.Duration, len(callers))
	for i, m := range callers {
		group.Go(func() {
			for inTime() && (c.Pairs == 0 || started.Add(1) <= c.Pairs) {
				if waits[i] = append(waits[i], pair(m)); inTime() {
					finished.Add(1)
				}
			}
		})
	}
	group.Wait()
	r := result{Pairs: finished.Load(), Seconds: c.Seconds}
	if c.Pairs > 0 {
		r.Seconds = time.Since(began).Seconds()
	}
	if all := slices.Concat(waits...); len(all) > 0 {
		slices.Sort(all)
		r.P99 = all[(len(all)*99+99)/100-1].Seconds() * 1e6
	}
	return r
}
