package ticketing

import (
	"fmt"
	"strconv"
	"strings"
	"time"
	"unicode"

	"ticketing/internal/wire"
)

// A Pause is an operator's decision to grant a key to nobody for now. Holders keep their locks.
type Pause struct {
	// Key is the key that the call named, even if the operator has paused a prefix of it.
	Key string
	// Who and Reason are the operator's own texts. Either may be empty.
	Who, Reason string
	// Until is the time at which the pause ends by itself. It is zero if the pause lasts until an operator ends it.
	Until time.Time
}

// String describes the pause on one line.
func (p Pause) String() string {
	text := fmt.Sprintf("'%s' is paused%s", printable(p.Key), decision(p.Who, p.Reason))
	if !p.Until.IsZero() {
		text += " (until " + p.Until.UTC().Format("2006-01-02 15:04:05 UTC") + ")"
	}
	return text
}

// decision returns " by WHO: REASON", without the parts that are empty.
func decision(who, reason string) (text string) {
	if who != "" {
		text = " by " + printable(who)
	}
	if reason != "" {
		text += ": " + printable(reason)
	}
	return text
}

// printable escapes the characters of another party's text that could disturb a terminal or a log.
func printable(text string) string {
	var shown strings.Builder
	for _, r := range text {
		if unicode.IsGraphic(r) {
			shown.WriteRune(r)
		} else {
			shown.WriteString(strings.Trim(strconv.QuoteRune(r), "'"))
		}
	}
	return shown.String()
}

// causes holds the explanations that have arrived for the next reply to one request.
type causes map[wire.Cause]*wire.Explanation

func (c *causes) add(explanation *wire.Explanation) {
	if !explanation.Cause.Known() {
		return
	}
	if *c == nil {
		*c = causes{}
	}
	(*c)[explanation.Cause] = explanation
}

// pause returns nil if no pause was explained.
func (c causes) pause() *Pause {
	paused := c[wire.Paused]
	if paused == nil {
		return nil
	}
	p := &Pause{Key: paused.Key, Who: paused.Who, Reason: paused.Reason}
	if paused.Number != 0 {
		p.Until = time.UnixMilli(paused.Number)
	}
	return p
}

// withPause adds a pause to the error, unless the pause is nil.
func (e *Error) withPause(p *Pause) *Error {
	if p != nil {
		e.Pause = p
		e.message += fmt.Sprintf(": %v; try again when the pause has ended", p)
	}
	return e
}

// pause returns the pause that explains the reply to the call's latest request, or nil.
func (a *acquire) pause() *Pause {
	p := a.causes.pause()
	if p != nil && a.isMarker() {
		p.Key = a.job
	}
	return p
}

// explainedRefusal returns the error of a B reply whose cause the leader has named, and otherwise nil.
func (a *acquire) explainedRefusal() *Error {
	weight := max(a.frame.Weight, 1)
	if p := a.pause(); p != nil {
		return newError(ErrBusy, "the leader refused the call").withPause(p)
	}
	if small := a.causes[wire.PoolTooSmall]; small != nil {
		disabled := decision(small.Who, small.Reason)
		if disabled != "" {
			disabled = "; a slot was disabled" + disabled
		}
		return newError(ErrBusy, "the pool '%s' has only %d permits in service for this call, which needs %d%s",
			printable(a.key()), small.Number, weight, disabled)
	}
	if quota := a.causes[wire.OverQuota]; quota != nil {
		return newError(ErrDenied, "cannot lock %s: the weight %d is above the client token's quota of %d permits, so no "+
			"retry can succeed; use a lower weight, or ask the operator to raise --max-held",
			quoted(a.frame.Keys), weight, quota.Number)
	}
	return nil
}

func noPoolError(name string) *Error {
	return newError(ErrConflict, "there is no pool '%[1]s'; an operator creates it with "+
		"`ticketing pool set %[1]s --limit N`, or state a limit", printable(name))
}

// deniedError returns the error of a D reply. The scope is nil if the leader has not listed the token's prefixes.
func deniedError(scope *wire.Explanation, keys ...string) *Error {
	if scope == nil {
		return newError(ErrDenied, "access to %s is denied: the client token's prefixes do not cover it; "+
			"ask the cluster's operator which keys the token may use", quoted(keys))
	}
	prefixes := strings.FieldsFunc(scope.Reason, func(r rune) bool { return r == ' ' })
	listed := "'" + printable(strings.Join(prefixes, "', '")) + "'"
	if more := scope.Number - int64(len(prefixes)); more > 0 {
		listed += fmt.Sprintf(" and %d more", more)
	}
	return newError(ErrDenied, "access to %s is denied: the client token covers only keys that begin with %s; "+
		"use such a key, or ask the cluster's operator for another token", quoted(keys), listed)
}
