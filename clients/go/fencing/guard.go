package fencing

import (
	"cmp"
	"context"
	"fmt"
	"time"
)

// Work gets the driver's own transaction, so only the server can notice that it ends early. The block leaves a guard
// in the transaction, and removes it before its own commit.
//
// Invariant: the block commits only if the guard is still there.

const (
	// A commit runs the query of every open WITH HOLD cursor. This one fails, so PostgreSQL rolls back instead.
	declareGuard = "DECLARE ticketing_block CURSOR WITH HOLD FOR SELECT current_setting(" +
		"'cannot commit inside a fenced transaction, so it was rolled back: let the block commit')"
	// MySQL cannot refuse a commit.
	setSavepoint = "SAVEPOINT ticketing_block"

	stateAborted, stateIdleTimeout, stateNoCursor = "25P02", "25P03", "34000"
)

// checkGuard removes the guard, and fails unless the transaction can commit.
func (m marks) checkGuard(ctx context.Context) error {
	statement := "CLOSE ticketing_block"
	if m.mysql {
		statement = "RELEASE " + setSavepoint
	}
	_, err := m.exec(ctx, statement)
	return err
}

// explain combines the errors of work and checkGuard. If nothing can be stored, work's error stays as it is, because
// callers may compare it with ==.
func explain(own, problem error, mysql bool) error {
	const advice = "leave the commit and the rollback to fencing.Transaction"
	var reason string
	switch {
	case mysql && alreadyEnded(problem):
		reason = "the function ended the transaction itself, and if it called Commit, its writes are stored; " + advice
	case mysqlCode(problem) == codeNoSavepoint && mysqlCode(own) != codeDeadlock:
		reason = "the transaction ended before the function did: after a deadlock or ROLLBACK it is rolled back, but " +
			"after COMMIT or DDL the earlier writes are stored; return each statement's error, and " + advice
	case sqlState(problem) == stateNoCursor:
		reason = "the function ended the transaction in SQL, so its earlier writes were rolled back, and any later " +
			"ones are stored without fencing; " + advice
	case own == nil && alreadyEnded(problem):
		reason = "the function ended the transaction itself, so it was rolled back; " + advice
	case own == nil && sqlState(problem) == stateAborted:
		reason = "rolled back, because the function ignored a failed statement; return each statement's error"
	case own == nil && connectionFailed(problem): // pgx reports open rows as a bad connection.
		reason = "cannot commit, because the connection is broken or has open rows; close all rows before the function returns"
	default:
		return cmp.Or(own, problem)
	}
	return fmt.Errorf("fencing: %s: %w", reason, cmp.Or(own, problem))
}

// connectionFailed reports whether a statement of the block got no answer from the server.
func connectionFailed(problem error) bool {
	return problem != nil && sqlState(problem) == "" && mysqlCode(problem) == 0 && !alreadyEnded(problem)
}

// withIdleNote names the option if the idle limit may have caused err. The problem is the error of the block's last
// statement. A driver often sees only a broken connection, because it writes before it reads the server's reason.
func withIdleNote(err, problem error, limit, age time.Duration) error {
	broken := connectionFailed(problem) || mysqlCode(problem) == codeIdleTimeout
	certain := sqlState(err) == stateIdleTimeout || sqlState(problem) == stateIdleTimeout
	if certain || broken && limit > 0 && age >= limit {
		return fmt.Errorf("%w; the database ends a fenced transaction that sends nothing for its idle limit, which is "+
			"the lease by default; if the function needs longer pauses, pass fencing.IdleTimeout", err)
	}
	return err
}
