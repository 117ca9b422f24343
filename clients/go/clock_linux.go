package ticketing

import (
	"sync/atomic"
	"syscall"
	"time"
	"unsafe"
)

// The ids of clock_gettime(2).
const (
	clockMonotonic    = 1
	clockMonotonicRaw = 4
	clockBoottime     = 7
)

var (
	started    = time.Now()
	wallOffset atomic.Int64 // how far the wall clock had run ahead of the runtime's when suspended was measured
	suspended  atomic.Int64
)

// countsSleep says that elapsed goes on while the machine is suspended.
const countsSleep = true

func init() { measureSuspension() }

// elapsed reads a clock that ignores steps and slewing, and counts the time that the machine was suspended.
func elapsed() instant {
	// A suspension moves the wall clock but not the runtime's. Both are cheap to read, unlike the kernel's.
	now := time.Now()
	offset := now.Round(0).Sub(started.Round(0)) - now.Sub(started)
	if (offset - time.Duration(wallOffset.Load())).Abs() > time.Millisecond {
		measureSuspension()
		wallOffset.Store(int64(offset))
	}
	return readClock(clockMonotonicRaw) + time.Duration(suspended.Load())
}

func measureSuspension() {
	// A delay between the two readings makes the result too small, so the greatest of several counts.
	for range 3 {
		measured := int64(readClock(clockBoottime) - readClock(clockMonotonic))
		for known := suspended.Load(); measured > known && !suspended.CompareAndSwap(known, measured); {
			known = suspended.Load()
		}
	}
}

func readClock(id uintptr) time.Duration {
	var t syscall.Timespec
	if _, _, errno := syscall.RawSyscall(syscall.SYS_CLOCK_GETTIME, id, uintptr(unsafe.Pointer(&t)), 0); errno != 0 {
		panic("ticketing: cannot read the clock that leases depend on: clock_gettime: " + errno.Error())
	}
	return time.Duration(t.Nano())
}
