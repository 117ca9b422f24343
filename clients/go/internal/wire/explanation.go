package wire

import (
	"strconv"
	"strings"
	"unicode/utf8"
)

// A Cause says what an [Explanation] describes.
type Cause string

// The causes that this library knows.
const (
	Paused       Cause = "paused"         // The number is the Unix time in milliseconds at which the pause ends, or 0.
	Pool         Cause = "pool"           // The number is the pool's limit.
	PoolTooSmall Cause = "pool_too_small" // The number counts the slots that the request could use.
	OverQuota    Cause = "over_quota"     // The number is the client token's quota of permits.
	OutOfScope   Cause = "out_of_scope"   // The number counts the client token's prefixes, and the reason lists the first.
)

// Known reports whether the cause is one of the constants. A client ignores any other.
func (c Cause) Known() bool {
	return c == Paused || c == Pool || c == PoolTooSmall || c == OverQuota || c == OutOfScope
}

// Explanation is the text of a Z frame, which describes the next reply with the same id.
type Explanation struct {
	Cause       Cause
	Key         string
	Number      int64
	Who, Reason string
}

// parseExplanation returns nil if the text is malformed. It ignores any fields after the fifth.
func parseExplanation(text string) *Explanation {
	const fields, digitsMax = 5, 18
	f := strings.Split(text, "\r")
	if !utf8.ValidString(text) || len(f) < fields || len(f[2]) > digitsMax {
		return nil
	}
	number, err := strconv.ParseUint(f[2], 10, 63)
	if err != nil {
		return nil
	}
	return &Explanation{Cause: Cause(f[0]), Key: f[1], Number: int64(number), Who: f[3], Reason: f[4]}
}
