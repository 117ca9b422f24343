package ticketing

import "time"

// certain returns how much of d on the leader's clock is sure to pass on this one. Each may be 0.1 % off.
func certain(d time.Duration) time.Duration { return d - d/500 }

// grantEnd returns the earliest time at which the leader can expire a grant.
func grantEnd(sent, read instant, waited, lease time.Duration) instant {
	return min(sent+certain(waited+lease), read+certain(lease))
}

// possibleWait reports whether the leader can have kept a request for so long.
func possibleWait(sent, read instant, waited time.Duration) bool {
	return waited <= (read-sent)+(read-sent)*3/1000+2*time.Millisecond
}

// wholeSeconds rounds up a duration of at most 255 s.
func wholeSeconds(d time.Duration) uint16 { return uint16((d + time.Second - 1) / time.Second) }

func seconds(n uint16) time.Duration { return time.Duration(n) * time.Second }
