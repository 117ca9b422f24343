//go:build !linux

package ticketing

import "time"

var started = time.Now()

const countsSleep = false

// elapsed reads the runtime's monotonic clock. On some systems it stands still while the machine sleeps.
func elapsed() instant { return time.Since(started) }
