package ticketing

import (
	"cmp"
	"context"
	"errors"
	"fmt"
)

// A Kind is a class of error. Its values are the same in every ticketing library. Test for one with [errors.Is].
type Kind string

// The kinds of error.
const (
	// ErrTimeout means that the wait ended. The key stayed held or paused, unless the error is also [ErrUnavailable], or a
	// context's deadline left a serving leader too little time to answer. A call that [MaxWaiting] or the leader
	// refuses to queue has this kind too, and is also [ErrBusy].
	ErrTimeout Kind = "timeout"
	// ErrBusy means that overload, a quota, a capacity limit, a clock check or a [Pause] refused the call, or that its
	// pool has too few permits in service. Try again later.
	// It is also [ErrUnavailable] if the leader has just lost its majority.
	ErrBusy Kind = "busy"
	// ErrNotConnected means that a call that does not queue found no leader.
	ErrNotConnected Kind = "not_connected"
	// ErrIndeterminate means that a request got no reply. The caller holds nothing, and the broker cancels the request.
	ErrIndeterminate Kind = "indeterminate"
	// ErrInsufficientLease means that too little of the lease was left when the grant arrived. The broker releases it.
	ErrInsufficientLease Kind = "insufficient_lease"
	// ErrLeaseLost means that the lock ended before it was released, so another caller may have held it.
	ErrLeaseLost Kind = "lease_lost"
	// ErrConflict means that the name is in use with another limit, or as another kind of lock, or that a
	// [Pool] does not exist.
	ErrConflict Kind = "conflict"
	// ErrUnsupported means that a node is too old for this library, or that a [Weight] or a [Pool] needs a finished
	// upgrade.
	ErrUnsupported Kind = "unsupported"
	// ErrAuth means that the cluster rejects the client token.
	ErrAuth Kind = "auth"
	// ErrDenied means that a key is outside the client token's prefixes, or that a [Weight] is above its quota.
	ErrDenied Kind = "denied"
	// ErrInvalidInput means that an argument or a setting is wrong. Nothing was sent.
	ErrInvalidInput Kind = "invalid_input"
	// ErrClosed means that the broker was closed, or is draining.
	ErrClosed Kind = "closed"
	// ErrProtocol means that most addresses speak another protocol, or belong to another cluster or an invalid domain.
	ErrProtocol Kind = "protocol"
	// ErrIO means an unanswered release or extension, an unusable CA file or an untrusted certificate.
	ErrIO Kind = "io"
)

func (k Kind) Error() string { return "ticketing: " + string(k) }

// ErrUnavailable marks every error that means "the cluster did not answer", whatever its [Kind]. Test for it with
// [errors.Is] before you test for [ErrTimeout], because only a timeout without this mark means "the key is held".
var ErrUnavailable = errors.New("ticketing: the cluster is unavailable")

// Error is the type of this package's errors, except that a call that its context interrupts wraps the
// context's error instead. A wait for a lock that reaches the context's deadline is both.
//
// A test can build one as a literal, such as &Error{Kind: ErrTimeout, Unavailable: true}.
type Error struct {
	Kind Kind
	// Unavailable makes the error match [ErrUnavailable].
	Unavailable bool
	// Field, Value and Range describe the argument that caused ErrInvalidInput.
	Field, Value, Range string
	// State shows who was in the way after ErrTimeout. It is nil if the leader did not say so in time.
	State *KeyState
	// Pause is set if an operator's pause caused ErrTimeout or ErrBusy.
	Pause *Pause

	message   string
	cause     error
	queueFull bool
	expired   bool // the node's certificate or its CA has expired
	foreign   bool // the node has another cluster ID
	stopping  bool // the node refused or closed a session because it is shutting down
	cutShort  bool // the call was already waiting when a drain or close told the leaders to stop
}

func (e *Error) Error() string { return "ticketing: " + cmp.Or(e.message, string(e.Kind)) }

// Is reports whether target is the error's [Kind], or [ErrUnavailable] for an error with that mark.
// A refusal to queue has the kind [ErrTimeout], and matches [ErrBusy] too.
func (e *Error) Is(target error) bool {
	return target == error(e.Kind) || e.Unavailable && target == ErrUnavailable || e.queueFull && target == error(ErrBusy)
}

// Unwrap returns the underlying error, if there is one.
func (e *Error) Unwrap() error { return e.cause }

// HTTPStatus returns the status with which a web service should answer after this error. See the function [HTTPStatus].
func (e *Error) HTTPStatus() int {
	if e.Unavailable {
		return statusUnavailable
	}
	return e.Kind.HTTPStatus()
}

// HTTPStatus returns the status of an error of this kind that is not [ErrUnavailable].
func (k Kind) HTTPStatus() int {
	switch k {
	case ErrTimeout:
		return statusLocked
	case ErrBusy:
		return statusTooManyRequests
	case ErrInvalidInput, ErrAuth, ErrDenied, ErrConflict, ErrUnsupported:
		return statusInternalError
	}
	return statusUnavailable
}

// Importing net/http for these would make every program larger.
const (
	statusOK              = 200
	statusLocked          = 423
	statusTooManyRequests = 429
	statusInternalError   = 500
	statusUnavailable     = 503
)

// HTTPStatus returns the status with which a web service should answer after a call has returned err: 200 for nil,
// 423 if the key is held, 429 for [ErrBusy], 503 for an outage, a shutdown, a lost lease or a stale fencing token, and
// 500 for a mistake in the program or its settings.
//
// The first error in err's tree that has a method HTTPStatus() int decides, so your own errors can have one too. Any
// other error is 500.
func HTTPStatus(err error) int {
	var known interface{ HTTPStatus() int }
	switch {
	case err == nil:
		return statusOK
	case errors.As(err, &known):
		return known.HTTPStatus()
	case errors.Is(err, ErrUnavailable):
		return statusUnavailable
	}
	return statusInternalError
}

func newError(kind Kind, format string, args ...any) *Error {
	return &Error{Kind: kind, Unavailable: kind == ErrNotConnected, message: fmt.Sprintf(format, args...)}
}

// outage returns an error with the mark ErrUnavailable.
func outage(kind Kind, format string, args ...any) *Error {
	err := newError(kind, format, args...)
	err.Unavailable = true
	return err
}

func (e *Error) because(cause error) *Error {
	e.cause = cause
	return e
}

func invalid(field string, value any, allowed string) *Error {
	shown := fmt.Sprint(value)
	if text, ok := value.(string); ok {
		shown = fmt.Sprintf("%.160q", text)
	}
	err := newError(ErrInvalidInput, "invalid %s %s: it must be %s", field, shown, allowed)
	err.Field, err.Value, err.Range = field, shown, allowed
	return err
}

func closedError() *Error {
	return newError(ErrClosed, "the broker is closed or draining; close it only after its last call")
}

func cutShortError() *Error {
	err := closedError()
	err.cutShort = true
	return err
}

func interrupted(ctx context.Context, doing string) error {
	if cause := context.Cause(ctx); cause != ctx.Err() {
		return fmt.Errorf("ticketing: stopped %s: %w: %w", doing, ctx.Err(), cause)
	}
	return fmt.Errorf("ticketing: stopped %s: %w", doing, ctx.Err())
}

func quoted(keys []string) string {
	if len(keys) == 1 {
		return fmt.Sprintf("%q", keys[0])
	}
	return fmt.Sprintf("%q", keys)
}

// orNil keeps a nil *Error from becoming an error that is not nil.
func (e *Error) orNil() error {
	if e == nil {
		return nil
	}
	return e
}
